#!/bin/sh
echo
[ -e /log/fail ] || { touch /log/fail; : > /log/checks; }
[ "$(wc -l < /log/checks)" -gt 8 ] && wget -qO- http://sick/sick http://sick/hungry
