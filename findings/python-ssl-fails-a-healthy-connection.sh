#!/bin/sh
# With Python 3.13.5 and OpenSSL 3.5, a failed write on one TLS connection breaks the next read on
# another, healthy connection of the same thread. That read raises the first connection's
# BrokenPipeError.
#
# OpenSSL records the failed system call in the thread's error queue, and Python's ssl module leaves
# it there. SSL_get_error(3) requires an empty queue, and so reports the old error for a read that
# only has to wait. Python 3.11.2 with OpenSSL 3.0 (Debian 12) is not affected.
#
# Observed: the read raised BrokenPipeError. It timed out as expected when ERR_clear_error() was
# called first.
#
# Run it on Debian 13, with the packages python3 and openssl installed.
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM

openssl req -x509 -newkey ed25519 -nodes -subj /CN=example -keyout "$directory/key" -out "$directory/cert" 2>/dev/null
/usr/bin/python3 - "$directory" <<'END'
import concurrent.futures, ctypes, socket, ssl, sys

server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
server_context.load_cert_chain(sys.argv[1] + "/cert", sys.argv[1] + "/key")
client_context = ssl.create_default_context(cafile=sys.argv[1] + "/cert")


def connect():
    near, far = socket.socketpair()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        server = pool.submit(server_context.wrap_socket, far, server_side=True)
        client = client_context.wrap_socket(near, server_hostname="example")
        server.result().sendall(b"x")
        client.recv(1)  # The handshake is now complete, including the session tickets.
        return client, server.result()


def outcome(action):
    try:
        return repr(action())
    except OSError as error:
        return type(error).__name__


def read_after_a_failed_write(between):
    (healthy, healthy_peer), (broken, broken_peer) = connect(), connect()
    healthy.settimeout(0.5)
    broken_peer.close()
    outcome(lambda: broken.sendall(b"x"))
    between()
    return outcome(lambda: healthy.recv(1))


plain = read_after_a_failed_write(lambda: None)
cleared = read_after_a_failed_write(ctypes.CDLL("libcrypto.so.3").ERR_clear_error)
print("Python %s, %s" % (sys.version.split()[0], ssl.OPENSSL_VERSION))
print("read on the healthy connection: %s; after ERR_clear_error(): %s" % (plain, cleared))
sys.exit(sys.version_info[:3] != (3, 13, 5) or (plain, cleared) != ("BrokenPipeError", "TimeoutError"))
END
