"""Lets the role's modules compare the site directory with the running site."""
import contextlib
import http.client
import re
import time

from ansible.module_utils import proconsul

# The revision of the site directory that this host has received. See site_revision.c. The agent
# warns about files in its directory that it skips, but ignores subdirectories.
REVISION_FILE = proconsul.CONFIG_DIR / "ansible" / "revision"
# The first leader of a site rejects all tokens until it has stored the site key.
REJECTION_STEADY_S = 3


def send(method, path, token, body="", timeout_s=10):
    """Returns the status and the body of the agent's response. The status 0 stands for none."""
    connection = http.client.HTTPConnection("127.0.0.1", 8500, timeout_s)
    try:
        with contextlib.closing(connection):
            connection.request(method, path, body.encode(), {"X-Consul-Token": token})
            response = connection.getresponse()
            return response.status, response.read(proconsul.RESPONSE_BYTES_MAX).decode()
    except (OSError, ValueError, http.client.HTTPException) as error:
        return 0, str(error)


def has_leader():
    status, body = send("GET", "/v1/status/leader", "")
    return status == 200 and body.strip() != '""'


def rejected_now(tokens):
    """Returns the members of `tokens` that the servers reject. Servers that have not founded their
    site reject all tokens, so only a site with a leader counts."""
    rejected = {}
    for name, token in tokens.items():
        status, body = send("GET", "/v1/acl/token/self?consistent", token)
        if status == 403 and "ACL not found" in body:
            rejected[name] = token
        elif status != 200:
            break  # The other tokens would wait for the same timeout.
    if rejected and not has_leader():
        return {}
    return rejected


def check_tokens(module, tokens):
    """Fails the module if the servers definitely reject a token. `tokens` maps the names of files
    to the tokens in them. Servers that are down reject nothing, because the files may repair
    them."""
    rejected = rejected_now(tokens)
    if rejected:
        time.sleep(REJECTION_STEADY_S)
        rejected = rejected_now(rejected)
    if rejected:
        module.fail_json(
            msg="The servers reject the tokens in %s. Use the copy of the site directory that was "
            "used last. If you have restored it, replace these tokens with `proconsul site rotate "
            "tokens`, or the monitoring token with `proconsul site reissue`, which revokes the old "
            "one. If you have changed site_key, the servers need their server.hcl first."
            % ", ".join(sorted(rejected))
        )


def check_new_token(module, name, text, present):
    """Calls check_tokens if `text` gives the file `name` another token than its `present` content,
    which may be None. The test at the start of the run may have found the servers down."""
    token = re.search(r'"(site:.*)"', text)[1]
    if token not in (present or ""):
        check_tokens(module, {name: token.replace("\\/", "/")})


def check_host_token(module):
    """Calls check_new_token for the agent's own token. The agent must be running."""
    name = "host.hcl"
    check_new_token(module, name, module.params["files"][name], proconsul.read_file(name))
