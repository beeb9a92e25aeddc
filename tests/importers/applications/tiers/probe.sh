#!/bin/sh
echo
echo "api: $(wget -qO- http://api/)"
echo "exporter: $(wget -qO- http://api:9100/)"
echo "db: $(timeout 2 wget -qO- http://db:5000/ || echo unreachable)"
