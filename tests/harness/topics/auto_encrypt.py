"""Requests and uses certificates of auto_encrypt, as a Consul client agent does."""
import datetime
import socket
import ssl
from collections.abc import Iterable
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from harness.acl import MASTER
from harness.agent import SERVER_PORT
from harness.site import Site
from harness.topics.wire import Refused, archive, rpc
from harness.waiting import wait_for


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


def secondary_archive(days: int) -> tuple[bytes, str]:
    """Returns a snapshot of a secondary Consul datacenter whose intermediate CA expires in `days`,
    and the root CA in PEM format."""
    now = datetime.datetime.utcnow()
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("root", "secondary")}

    def name_of(text: str) -> x509.Name:
        return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])

    def issue(name: str, days: int) -> str:
        start, end = now - datetime.timedelta(1), now + datetime.timedelta(days)
        key, serial = keys[name].public_key(), x509.random_serial_number()
        made = x509.CertificateBuilder(name_of("root"), name_of(name), key, serial, start, end)
        made = made.add_extension(x509.BasicConstraints(True, None), True)
        made = made.add_extension(x509.SubjectKeyIdentifier(name.encode()), False)
        made = made.add_extension(x509.AuthorityKeyIdentifier(b"root", None, None), False)
        return str(made.sign(keys["root"], hashes.SHA256()).public_bytes(PEM).decode())

    root, own, key = issue("root", 3000), issue("secondary", days), key_pem(keys["secondary"])
    records = [
        (13, {"Active": True, "RootCert": root, "ExternalTrustDomain": "old"}),
        (14, {"RootCert": root, "IntermediateCert": own, "PrivateKey": key}),
    ]
    return archive(records), root


def https_trusts(address: str, cas: str) -> bool:
    """Returns whether a client with the CAs in this PEM text accepts an agent's HTTPS port."""
    context = ssl.create_default_context(cadata=cas)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    with socket.create_connection((address, 8501), 20) as plain:
        try:
            context.wrap_socket(plain, server_hostname="localhost").close()
        except ssl.SSLCertVerificationError:
            return False
    return True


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
