FROM ledger-base:local
COPY . /app
EXPOSE 8080
CMD ["sh", "/app/web.sh"]
