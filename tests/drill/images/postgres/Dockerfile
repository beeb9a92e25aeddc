FROM ledger-base:local
COPY start.sh version /
USER postgres
VOLUME /var/lib/postgresql
EXPOSE 5432
STOPSIGNAL SIGINT
CMD ["sh", "/start.sh"]
