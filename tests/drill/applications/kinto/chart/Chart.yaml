apiVersion: v2
name: kinto
description: Kinto with PostgreSQL
version: 0.1.0
