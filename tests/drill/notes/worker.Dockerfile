FROM musl:local
COPY . /app
CMD ["sh", "/app/worker.sh"]
