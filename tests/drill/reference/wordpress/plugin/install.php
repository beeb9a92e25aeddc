<?php
define('WP_INSTALLING', true);
define('WP_SITEURL', 'https://wordpress.example');
function wp_new_blog_notification() {}
require '/var/www/html/wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';
wp_install('Blog', 'admin', 'admin@wordpress.example', false);
echo "Installed\n";
