"""/v1/ingress/routes, /v1/ingress/certificates and /v1/ingress/certificate/:name."""

from nomadpy.api.context import Route
from nomadpy.api.rpc_handlers import reader, upserter, writer
from nomadpy.models.network.certificates import CertificateUpload, CertificateWrite
from nomadpy.rpc.methods import proxies, web_certificates

_upload = upserter(
    web_certificates.UPLOAD,
    CertificateUpload,
    lambda body, options: CertificateWrite(upload=body, options=options),
    key="name",
    mismatch="Certificate name does not match request path",
    conditional=True,
)

ROUTES = [
    Route("GET", "/v1/ingress/routes", reader(proxies.ROUTES)),
    Route("GET", "/v1/ingress/certificates", reader(web_certificates.LIST)),
    Route("PUT POST", "/v1/ingress/certificate/{name}/retry", writer(web_certificates.RETRY)),
    Route("PUT POST", "/v1/ingress/certificate/{name}/renew", writer(web_certificates.RENEW)),
    Route("PUT POST", "/v1/ingress/certificate/{name}", _upload),
    Route(
        "DELETE",
        "/v1/ingress/certificate/{name}",
        writer(web_certificates.DELETE, conditional=True),
    ),
]
