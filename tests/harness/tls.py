"""Certificates and the gossip key for a test site."""
import http.client
import pathlib
import ssl

from .agent import Agent, Config
from .process import run_program
from .sources import BINARY, blocks

GOSSIP_KEY = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
STRICT: Config = {"verify_incoming": True, "verify_outgoing": True, "verify_server_hostname": True}
HTTPS: Config = {"ports": {"https": 8501}}


class CertificateAuthority:
    """A CA and certificates, created with the commands in docs/how-to/by-hand.md."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.directory, self.ca = directory, str(directory / "consul-agent-ca.pem")
        self.run(blocks("how-to/by-hand.md")["certificates"])

    def run(self, script: str) -> None:
        command = ["sh", "-ec", script.replace("proconsul ", BINARY + " ")]
        run_program(command, cwd=self.directory, check=True)

    def files(self, kind: str, number: int = 0) -> dict[str, str]:
        name = str(self.directory / ("dc1-%s-consul-%d" % (kind, number)))
        return {"ca_file": self.ca, "cert_file": name + ".pem", "key_file": name + "-key.pem"}

    def settings(self, is_server: bool) -> Config:
        """Returns the configuration of an agent that requires certificates of this CA."""
        return STRICT | self.files("server" if is_server else "client")

    def context(self, files: dict[str, str] | None = None) -> ssl.SSLContext:
        """Returns a client TLS context that trusts this CA and presents the certificate in
        `files`."""
        context = ssl.create_default_context(cafile=self.ca)
        context.check_hostname = False
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        if files:
            context.load_cert_chain(files["cert_file"], files["key_file"])
        return context


def https(
    server: Agent,
    context: ssl.SSLContext,
    method: str = "GET",
    path: str = "/v1/status/leader",
    body: str | bytes | None = None,
) -> bytes:
    connection = http.client.HTTPSConnection(server.address, 8501, context=context, timeout=30)
    try:
        connection.request(method, path, body, {"Connection": "close"})
        return connection.getresponse().read()
    finally:
        connection.close()
