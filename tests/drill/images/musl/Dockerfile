# Like Alpine, this image has musl's resolver instead of glibc's.
FROM ledger-base:local
COPY ld-musl-* /lib/
COPY resolve /bin/
