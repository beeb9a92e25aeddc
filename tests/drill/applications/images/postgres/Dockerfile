# It has the interface of the official image: its variables, paths and signal, and it starts as root.
FROM base:local
ENV PATH=/usr/lib/postgresql/17/bin:$PATH PGDATA=/var/lib/postgresql/data LANG=C.UTF-8
COPY start.sh /
VOLUME /var/lib/postgresql/data
EXPOSE 5432
STOPSIGNAL SIGINT
ENTRYPOINT ["bash", "/start.sh"]
CMD ["postgres"]
