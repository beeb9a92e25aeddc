FROM wordpress:local
ENV WORDPRESS_CONFIG_EXTRA="define('WPMU_PLUGIN_DIR', '/opt/site/plugins');"
COPY install.php /opt/site/
COPY items.php release /opt/site/plugins/
