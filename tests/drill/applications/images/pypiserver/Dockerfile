FROM base:local
COPY app /app
RUN useradd --uid 9898 pypiserver && install -d -o pypiserver /data/packages
ENV PYTHONPATH=/app
WORKDIR /data
EXPOSE 8080
USER pypiserver
ENTRYPOINT ["pypi-server"]
CMD ["run", "/data/packages"]
