# It has the interface of the official FPM image: its variables, port and signal, and it copies WordPress into its volume.
FROM base:local
RUN ln -s /usr/sbin/php-fpm?* /usr/sbin/php-fpm && rm -rf /var/www/html && mkdir -p /run/php \
    && cd /etc/php/*/fpm/pool.d && printf '[global]\nerror_log = /proc/self/fd/2\n[www]\nlisten = 9000\nclear_env = no\n' >zz-docker.conf
COPY start.sh wp-config.php /
WORKDIR /var/www/html
VOLUME /var/www/html
EXPOSE 9000
STOPSIGNAL SIGQUIT
CMD ["bash", "/start.sh"]
