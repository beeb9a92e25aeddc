FROM ledger-base:local
COPY . /app
EXPOSE 8080
CMD ["httpd", "-f", "-p", "8080", "-h", "/app/www"]
