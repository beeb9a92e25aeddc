<?php
// POST /items?number=N stores a post and an upload. GET /items lists the numbers that have both.
add_filter('pre_option_uploads_use_yearmonth_folders', '__return_zero');
add_filter('pre_http_request', fn () => new WP_Error('offline', 'Tests have no route out.'));
add_action('wp_loaded', function () {
    global $wpdb;
    if (strtok($_SERVER['REQUEST_URI'] ?? '', '?') !== '/items') {
        return;
    }
    header('X-Release: ' . file_get_contents(__DIR__ . '/release'));
    if ($_SERVER['REQUEST_METHOD'] === 'POST') {
        $number = (int) $_GET['number'];
        $upload = wp_upload_bits("$number.txt", null, "$number");
        if ($upload['error'] || !wp_insert_post(['post_title' => $number, 'post_status' => 'private'])) {
            wp_die("Not stored. {$upload['error']}");
        }
        exit('stored');
    }
    $numbers = $wpdb->get_col("SELECT post_title FROM $wpdb->posts WHERE post_status = 'private'");
    exit(implode("\n", array_filter($numbers, fn ($n) => is_file(WP_CONTENT_DIR . "/uploads/$n.txt"))));
});
