FROM ledger-base:local
COPY . /app
USER postgres
CMD ["sh", "/app/serve.sh"]
