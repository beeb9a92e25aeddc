FROM busybox:local
ARG GREETING
ENV GREETING=$GREETING
USER 1000:1000
COPY index.html /www/
CMD ["sh", "-c", "echo $GREETING $(id -u) > /tmp/who; cp /www/index.html /tmp; exec httpd -f -p 80 -h /tmp"]
