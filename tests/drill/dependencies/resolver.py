"""A host's DNS resolver, which has one address for outside.example and knows no other name."""

import socket

NAME = b"\x07outside\x07example\x00"
RECORD = bytes.fromhex("c00c 0001 0001 00000000 0004 c0000201")
FOUND = bytes.fromhex("8180 0001 0001 0000 0000")
NOT_FOUND = bytes.fromhex("8183 0001 0000 0000 0000")

with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
    sock.bind(("127.0.0.53", 53))
    while True:
        query, client = sock.recvfrom(512)
        question = query[12 : query.index(b"\0", 12) + 5]
        body = FOUND + question + RECORD if question.startswith(NAME) else NOT_FOUND + question
        sock.sendto(query[:2] + body, client)
