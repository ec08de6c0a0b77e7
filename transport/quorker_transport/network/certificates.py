"""Reads what certificates name and when they expire, and decides when to warn of their end.

The ssl module has no public function that decodes a certificate file. So this module reads four
fields from the DER encoding (RFC 5280, 4.1). It verifies nothing; OpenSSL does that.

Tools that renew certificates do so when a half to a tenth of the lifetime is left. The warning
begins later, so a short-lived certificate that is renewed in time never causes one.
"""

import re
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from typing import Final, NamedTuple

WARNING_MS_MAX: Final = 30 * 86_400_000
WARNING_SHARE: Final = 0.1
_PEM: Final = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----(.+?)-----END", re.DOTALL)
_VERSION_TAG: Final = b"\xa0"
_EXTENSIONS_TAG: Final = 0xA3
_DNS_NAME_TAG: Final = 0x82
_SUBJECT_ALT_NAME: Final = b"\x55\x1d\x11"  # the object identifier 2.5.29.17


class Lifetime(NamedTuple):
    """Says from when and until when a certificate is valid."""

    begins_wt: int
    ends_wt: int

    def is_ending(self, now_wt: int) -> bool:
        """Return whether the certificate has expired, or should have been renewed by now."""
        return self.ends_wt - now_wt < min(WARNING_MS_MAX, WARNING_SHARE * (self.ends_wt - self.begins_wt))


class Issued(NamedTuple):
    """Describes a certificate. The issuer and subject are only compared, so they stay encoded."""

    issuer: bytes
    subject: bytes
    lifetime: Lifetime
    dns_names: tuple[str, ...]


def decode_certificate(der: bytes) -> Issued:
    """Decode a certificate. Raises `ValueError`."""
    certificate, *_ = _elements(der)
    signed, *_ = _elements(certificate)
    fields = list(_elements(signed))
    _, _, issuer, validity, subject, *_ = fields[1:] if signed.startswith(_VERSION_TAG) else fields
    begins_wt, ends_wt = map(_instant, _elements(validity))
    return Issued(issuer, subject, Lifetime(begins_wt, ends_wt), tuple(_dns_names(signed)))


def _dns_names(signed: bytes) -> Iterator[str]:
    for field in _elements(signed, _EXTENSIONS_TAG):
        (extensions,) = _elements(field)
        for kind, *_, value in map(_elements, _elements(extensions)):
            if kind == _SUBJECT_ALT_NAME:
                (names,) = _elements(value)
                yield from (name.decode(errors="replace").lower() for name in _elements(names, _DNS_NAME_TAG))


def _elements(der: bytes, only_tag: int | None = None) -> Iterator[bytes]:
    """Yield the contents of consecutive elements, which each begin with a tag and a length."""
    while der:
        tag, length = der[:2]
        start = 2
        if length & 0x80:  # The other bits say how many bytes the length has.
            start += length & 0x7F
            length = int.from_bytes(der[2:start], "big")
        if only_tag in (None, tag):
            yield der[start : start + length]
        der = der[start + length :]


def _instant(encoded: bytes) -> int:
    text = encoded.decode()
    if len(text) == len("YYMMDDHHMMSSZ"):
        text = ("19" if text >= "50" else "20") + text
    return 1000 * round(datetime.strptime(text, "%Y%m%d%H%M%S%z").timestamp())


def read_lifetimes(chain: bytes, authorities: bytes) -> dict[str, Lifetime]:
    """Return the lifetime of the first certificate of a PEM file as "own". "authority" is the
    lifetime that ends first among the certificates that sign it, directly or not.

    Other certificates in the files are ignored, such as the former authority after a rotation.
    """
    own = [*_certificates(chain)]
    signers = list[Issued]()
    if not own:
        return {}
    known = [*own[1:], *_certificates(authorities)]
    last = own[0]
    while last.issuer != last.subject and (named := [each for each in known if each.subject == last.issuer]):
        last = max(named, key=lambda each: each.lifetime.ends_wt)  # A renewed authority keeps its name.
        known = [each for each in known if each not in named]
        signers.append(last)
    first = min((each.lifetime for each in signers), key=lambda each: each.ends_wt, default=None)
    return {"own": own[0].lifetime} | ({"authority": first} if first else {})


def read_dns_names(chain: bytes) -> tuple[str, ...]:
    """Return the DNS names of the first certificate of a PEM file, in lower case."""
    return next((each.dns_names for each in _certificates(chain)), ())


def _certificates(pem: bytes) -> Iterator[Issued]:
    for text in _PEM.findall(pem):
        with suppress(ValueError):  # OpenSSL accepts some encodings that the standard forbids.
            yield decode_certificate(b64decode(text))
