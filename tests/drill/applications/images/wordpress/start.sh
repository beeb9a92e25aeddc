set -e
if [ ! -e wp-config.php ]; then
    # Debian's package links to libraries that other packages have, and some of those are optional.
    tar -chC /usr/share/wordpress --ignore-failed-read --exclude=./wp-config.php . | tar -x
    chown -R www-data: .
    cp /wp-config.php .
fi
exec php-fpm --nodaemonize
