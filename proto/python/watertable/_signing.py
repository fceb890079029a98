"""Signs calls with an access key."""

import functools
import hashlib
import hmac
import time


@functools.lru_cache(256)
def signature(access_key: str, address: str, path: str, second: int) -> tuple[tuple[str, str], ...]:
    """AWS's Signature Version 4."""
    id, secret = access_key.split(":", 1)
    date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(second))
    scope = f"{date[:8]}/any/watertable/aws4_request"
    canonical = f"POST\n{path}\n\nhost:{address}\nx-amz-date:{date}\n\nhost;x-amz-date\nUNSIGNED-PAYLOAD"
    last = f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
    digest = f"AWS4{secret}".encode()
    for text in [*scope.split("/"), last]:
        digest = hmac.digest(digest, text.encode(), "sha256")
    signed = f"AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders=host;x-amz-date, Signature={digest.hex()}"
    return ("x-amz-date", date), ("authorization", signed)
