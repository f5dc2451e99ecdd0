"""Requests and uses certificates of auto_encrypt, as a Consul client agent does."""
import socket
import ssl
from collections.abc import Iterable
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from .acl import MASTER
from .agent import SERVER_PORT
from .site import Site
from .waiting import wait_for
from .wire import Refused, rpc


URI = "spiffe://unknown/agent/client/dc/dc1/id/a1"
PEM = serialization.Encoding.PEM


def key_pem(key: Any) -> str:
    return key.private_bytes(
        PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    ).decode()


def request(
    uris: Iterable[str] = (URI,), names: Iterable[str] = ("localhost",), key: Any = None
) -> tuple[str, str]:
    """Returns a signing request and its key, both in PEM format."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    alternatives = [*map(x509.UniformResourceIdentifier, uris), *map(x509.DNSName, names)]
    made = x509.CertificateSigningRequestBuilder(x509.Name([])).add_extension(
        x509.SubjectAlternativeName(alternatives), False
    )
    # The server must not copy this.
    made = made.add_extension(x509.BasicConstraints(True, None), True)
    return made.sign(key, hashes.SHA256()).public_bytes(PEM).decode(), key_pem(key)


def connect(cluster: Site, pem: str | None = None, protocol: bytes = b"\0") -> ssl.SSLSocket:
    """Connects as a Consul agent does: to ask for a certificate, or with the certificate and key in
    `pem`."""
    context = ssl.create_default_context(cafile=cluster.servers[0].config()["ca_file"])
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if pem:
        context.load_cert_chain(cluster.servers[0].host.write("caller.pem", pem))
    with socket.create_connection((cluster.servers[0].address, SERVER_PORT), 20) as plain:
        plain.sendall(b"\3" if pem else b"\7")
        connection = context.wrap_socket(plain, server_hostname="server.dc1.consul")
    connection.sendall(protocol if pem else b"")
    return connection


def call(connection: socket.socket, method: str, **body: Any) -> Any:
    messages = rpc.Messages()
    connection.sendall(
        rpc.encode({"Seq": 1, "ServiceMethod": method}, {"Datacenter": "dc1", **body})
    )
    while data := connection.recv(65536):
        for message in messages.feed(data):
            if message["header"]["Error"]:
                raise Refused(message["header"]["Error"])
            return message["body"]
    raise ConnectionResetError("the server closed the connection")


def sign(cluster: Site, csr: str, token: str = MASTER) -> Any:
    with connect(cluster) as connection:
        return call(connection, "AutoEncrypt.Sign", CSR=csr, Token=token)


def enroll(cluster: Site) -> str:
    """Returns a new agent certificate and its key, in PEM format."""
    csr, key = request()
    reply: Any = wait_for("a certificate", lambda: sign(cluster, csr), 30)
    return reply["IssuedCert"]["CertPEM"] + key


def is_trusted(cluster: Site, pem: str) -> bool:
    try:
        with connect(cluster, pem) as connection:
            return bool(call(connection, "Status.Leader"))
    except OSError:
        return False
