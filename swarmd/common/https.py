"""The TLS policy of all clients.

The defaults of `ssl` and urllib3 depend on the Python version. From 3.13, they refuse a CA without
a key usage extension, and before that, a trusted CA that is not a root. curl accepts both.
"""

import ssl


def create_context(*, system_roots: bool, verify: bool = True) -> ssl.SSLContext:
    """Build a client context. Loading the system's trust store blocks."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    if not verify:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    elif system_roots:
        context.load_default_certs()
    return context
