FROM base:local
ENV LISTEN_ADDR=0.0.0.0:8080
EXPOSE 8080
USER 65534
CMD ["/usr/bin/miniflux"]
