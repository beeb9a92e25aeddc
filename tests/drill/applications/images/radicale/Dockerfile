FROM base:local
COPY app /app
RUN useradd --uid 2999 radicale && install -d -o radicale -m 770 /var/lib/radicale
ENV PYTHONPATH=/app
VOLUME /var/lib/radicale
EXPOSE 5232
USER radicale
CMD ["radicale", "--hosts", "0.0.0.0:5232"]
