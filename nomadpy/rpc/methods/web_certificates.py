"""Ingress.*: the certificates of ingress host names."""

from nomadpy.models import calls
from nomadpy.models.network.certificates import (
    Bundles,
    BundlesRequest,
    CertificateWrite,
    ChallengeRequest,
    ChallengeStatus,
)
from nomadpy.rpc.authorization import in_listed_namespaces
from nomadpy.rpc.method import AGENTS, SERVERS, Method, read, write

LIST = read("Ingress.ListCertificates", "namespace:read-job", authorize=in_listed_namespaces)
UPLOAD = write("Ingress.UploadCertificate", CertificateWrite, "namespace:submit-job")
DELETE = write("Ingress.DeleteCertificate", calls.Write, "namespace:submit-job")
RETRY = write("Ingress.RetryCertificate", calls.Write, "namespace:submit-job")
RENEW = write("Ingress.RenewCertificate", calls.Write, "namespace:submit-job")

BUNDLES = Method(
    name="Ingress.Bundles", request=BundlesRequest, reply=Bundles, where="read", roles=AGENTS
)
CHALLENGE = Method(
    name="ClientIngress.Challenge",
    request=ChallengeRequest,
    reply=ChallengeStatus,
    where="node",
    roles=SERVERS,
)
