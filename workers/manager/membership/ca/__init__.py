"""The cluster's certificate authority.

    IssueNodeCertificate                      signer                       NodeCertificateStatus
      join token  ─▶ new Node, PENDING ──┐                              ┌─▶ ISSUED, certificate
      certificate ─▶ its Node,  RENEW  ──┴─▶ sign, many in one commit ──┴─▶ FAILED, error

Requests and the signing key are kept in the store, so no request is lost if a manager crashes
before signing it. The package also handles external CAs, root rotation, revocation and the renewal
of the manager's own certificate.
"""
