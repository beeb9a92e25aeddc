#!/bin/sh
echo
cat /settings/history /conf/app.conf
head -1 /settings/passwd
stat -c '%a %u' /settings /settings/passwd
touch /cache/file && echo "cache is writable"
touch /settings/file 2>/dev/null || echo "settings are read-only"
