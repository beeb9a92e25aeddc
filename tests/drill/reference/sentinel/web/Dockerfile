FROM ledger-base:local
COPY release /www/index.html
COPY items /www/cgi-bin/
EXPOSE 8080
CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]
