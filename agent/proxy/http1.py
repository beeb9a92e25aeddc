"""What a relay needs to know about HTTP/1, although it carries any protocol. Pure."""

import re

REQUEST_LINE = re.compile(rb"([A-Z-]{3,20}) [!-\xff]+ HTTP/1\.[01]\r\n")
IDEMPOTENT = frozenset((b"GET", b"HEAD", b"OPTIONS", b"PUT", b"DELETE", b"TRACE"))
"""See RFC 9110, section 9.2.2."""
REPEATABLE = frozenset((b"GET", b"HEAD", b"OPTIONS"))
"""The methods that the proxy itself retries."""
END_OF_HEAD = b"\r\n\r\n"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
CONTINUE_BYTES = len(CONTINUE)
BAD_GATEWAY = b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
