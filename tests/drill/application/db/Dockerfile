FROM ledger-base:local
COPY start.sh migrate.sh /
USER postgres
CMD ["sh", "/start.sh"]
