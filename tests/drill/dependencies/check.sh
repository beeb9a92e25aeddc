#!/bin/sh
# A CGI script that reports whether the command in CHECK succeeds.
if eval "$CHECK" >/dev/null; then
    printf 'Content-Type: text/plain\r\n\r\nok'
else
    printf 'Status: 500 Failed\r\n\r\n'
fi
