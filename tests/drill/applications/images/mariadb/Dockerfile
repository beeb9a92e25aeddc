# It has the interface of the official image: its variables and paths.
FROM base:local
RUN rm -rf /var/lib/mysql && install -d -o mysql /var/lib/mysql /run/mysqld
COPY start.sh /
VOLUME /var/lib/mysql
EXPOSE 3306
CMD ["bash", "/start.sh"]
