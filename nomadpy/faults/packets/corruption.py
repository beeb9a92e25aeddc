"""Flip one bit in an IPv4 packet, with or without fixing its checksum. Pure.

Packets come from a TUN device, so they have complete checksums and no link-layer header.
"""

from nomadpy.runtime.entropy import Entropy

TCP, UDP = 6, 17
_HEADERS = {TCP: (20, 16), UDP: (8, 6)}
"""The minimum header length and the checksum offset, by protocol."""


def is_ipv4(packet: bytes) -> bool:
    """Whether the packet is IPv4, which forwarding requires."""
    return len(packet) >= 20 and packet[0] >> 4 == 4


def with_bit_flipped(packet: bytes, source: Entropy) -> bytes:
    """Flip one bit after the IP header without fixing the checksum, so that the receiver's kernel drops the packet."""
    begin = _header_length(packet)
    if begin >= len(packet):
        return packet
    changed = bytearray(packet)
    changed[source.choice(range(begin, len(packet)))] ^= 1 << source.choice(range(8))
    return bytes(changed)


def with_payload_forged(packet: bytes, source: Entropy) -> bytes:
    """Flip one TCP or UDP payload bit and fix the checksum, so that only higher layers can detect it.

    Fragments and packets without a payload are unchanged.
    """
    begin = _payload(packet)
    if begin is None or begin >= len(packet):
        return packet
    changed = bytearray(packet)
    changed[source.choice(range(begin, len(packet)))] ^= 1 << source.choice(range(8))
    checksum_offset = _header_length(packet) + _HEADERS[packet[9]][1]
    changed[checksum_offset : checksum_offset + 2] = b"\0\0"
    changed[checksum_offset : checksum_offset + 2] = checksum(bytes(changed)).to_bytes(2, "big")
    return bytes(changed)


def checksum(packet: bytes) -> int:
    """Return the TCP or UDP checksum, including the pseudo-header. It is 0 for a valid packet.

    Source: RFC 1071, RFC 9293 section 3.1.
    """
    begin = _header_length(packet)
    data = packet[12:20] + bytes((0, packet[9])) + (len(packet) - begin).to_bytes(2, "big")
    data += packet[begin:]
    if len(data) % 2:
        data += b"\0"
    # The ones' complement sum of 16-bit words equals the whole number modulo 0xFFFF.
    remainder = int.from_bytes(data, "big") % 0xFFFF
    return 0xFFFF - remainder if remainder else 0


def _header_length(packet: bytes) -> int:
    return (packet[0] & 0x0F) * 4


def _payload(packet: bytes) -> int | None:
    """Return the payload's offset, or None for fragments and other protocols."""
    begin = _header_length(packet)
    min_length, _ = _HEADERS.get(packet[9], (0, 0))
    fragment = int.from_bytes(packet[6:8], "big") & 0x3FFF
    if not min_length or fragment or len(packet) < begin + min_length:
        return None
    return begin + (packet[begin + 12] >> 4) * 4 if packet[9] == TCP else begin + min_length
