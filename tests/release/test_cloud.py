"""Follows docs/how-to/cloud.md with the packaged proconsul-discover, against moto's EC2 and a real
kube-apiserver. All credentials are made up, and the sites have no route out."""
import json
import os
import pathlib
import re

import pytest
import requests
import yaml

from harness import ROOT, Site, blocks, run_program, wait_for
from harness.sandbox import online
from harness.topics.replacement import REPLACEABLE, terminate, wait_exact_voters

GUIDE = blocks("how-to/cloud.md")
TOOLS = ROOT + "/build/cloud"
SECRET = "madeUpSecret"


@pytest.fixture(name="usr", scope="module", autouse=True)
def install_programs(tmp_path_factory):
    """Unpacks the package, puts its program into PATH, and returns its directory /usr."""
    directory = tmp_path_factory.mktemp("discover")
    script = GUIDE["package"].replace("build/discover", str(directory))
    packages = "moto=5.1 kubernetes-server=1.34 etcd"
    script += "sh tests/tools/get_conda.sh {0} {0} {1}".format(TOOLS, packages)
    with online():
        run_program(["sh", "-ec", script], cwd=ROOT, check=True, timeout=3000)
    run_program(["dpkg-deb", "-x", *directory.glob("*.deb"), directory / "root"], check=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(directory / "root/usr/bin"), prepend=os.pathsep)
        for name in list(os.environ):
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                patch.delenv(name)
        yield directory / "root/usr"


def discover(entry):
    return run_program(["proconsul-discover"], input=entry)


def test_the_package_has_the_license_of_each_module(usr):
    info = run_program(["go", "version", "-m", usr / "bin/proconsul-discover"], check=True).stdout
    modules = re.findall(r"(?m)^\tdep\t(\S+)\t(\S+)", info)
    terms = (usr / "share/doc/proconsul-discover/copyright").read_text(errors="replace")
    assert modules and "Mozilla Public License" in terms
    assert [module for module in modules if "===== %s@%s: " % module not in terms] == []


def test_a_malformed_entry_is_not_quoted():
    done = discover("provider=aws secret_access_key=first " + SECRET)
    assert done.returncode == 1 and "malformed" in done.stderr and SECRET not in done.stderr


class Ec2:
    """Runs moto, and keeps an instance for each server."""

    def __init__(self, site):
        self.site, self.instances = site, {}
        host = site.add_host("ec2", 200)
        self.process = host.start("moto", TOOLS + "/bin/moto_server", "-H", host.address)
        self.url = "http://%s:5000" % host.address
        network = site.network + "0/24"
        vpc = wait_for("moto", lambda: self.call("CreateVpc", "vpcId", CidrBlock=network), 300)
        self.subnet = self.call("CreateSubnet", "subnetId", VpcId=vpc, CidrBlock=network)

    def call(self, action, result, **fields):
        """Returns the text of the response's element `result`. moto checks no signature."""
        scope = "Credential=madeUp/20250101/eu-west-1/ec2/aws4_request"
        headers = {"Authorization": "AWS4-HMAC-SHA256 %s, Signature=0" % scope}
        fields |= {"Action": action, "Version": "2016-11-15"}
        response = requests.post(self.url, fields, headers=headers, timeout=240)
        assert response.ok, response.text
        return re.search("<%s>(.*?)<" % result, response.text)[1]

    def launch_group(self, settings):
        servers = []
        for _ in range(3):
            # EC2 reserves the first addresses of a subnet.
            server = self.site.add_server(settings, number=10 + len(self.site.servers))
            fields = {
                "ImageId": "ami-12345678",
                "MinCount": 1,
                "MaxCount": 1,
                "SubnetId": self.subnet,
                "PrivateIpAddress": server.address,
                "TagSpecification.1.ResourceType": "instance",
                "TagSpecification.1.Tag.1.Key": "role",
                "TagSpecification.1.Tag.1.Value": "shop-server",
            }
            self.instances[server] = self.call("RunInstances", "instanceId", **fields)
            servers.append(server)
        for server in servers:
            server.start()
        return servers

    def change(self, action, servers):
        for server in servers:
            self.call(action, "instanceId", **{"InstanceId.1": self.instances[server]})


def test_an_autoscaling_group_is_replaced_and_founds_no_second_site():
    settings = {"autopilot": REPLACEABLE["autopilot"], "retry_interval": "10s"}
    with Site(0, settings, namespaces=True) as site:
        assert not run_program(["ip", "route", "show", "default"], check=True).stdout
        ec2 = Ec2(site)
        template = json.loads(GUIDE["server.json"])
        access = " endpoint=%s access_key_id=madeUp secret_access_key=%s" % (ec2.url, SECRET)
        template["retry_join"][0] += access
        old = ec2.launch_group(template)
        wait_exact_voters(old)
        agent = site.start_agent({"retry_join": template["retry_join"]})
        agent.store("key", "value")
        agent.cli(*GUIDE["min-quorum"].split()[1:], check=True)
        template["bootstrap_expect"] = None

        terminate(old)
        ec2.change("StopInstances", old)
        new = ec2.launch_group(template)
        listed = discover(template["retry_join"][0]).stdout.split()
        assert sorted(listed) == [server.address for server in new]
        wait_for("the new group", lambda: len(new[0].get_json("/v1/agent/members")) >= 3)
        assert new[0].request("PUT", "/v1/kv/second", "site")[0] == 500

        ec2.change("StartInstances", old)
        for server in old:
            server.extra["bootstrap_expect"] = None  # Only MinQuorum gives the size now.
            server.start()
        wait_exact_voters(old + new)
        terminate(old)
        ec2.change("TerminateInstances", old)
        wait_exact_voters(new)

        ec2.process.kill()
        agent.stop()
        agent.start()
        agent.store("later", "value")
        assert agent.get_json("/v1/kv/key")
        wait_for("the cloud's failure", lambda: "DescribeInstances" in new[0].log(), 120)
        assert not any(SECRET in one.log() for one in [agent, *site.servers])


class Kubernetes:
    """Runs an API server. The user `agent` of `kubeconfig` has no permissions at first."""

    def __init__(self, site):
        host, directory = site.add_host("kubernetes", 200), pathlib.Path(site.dir, "k8s")
        directory.mkdir()
        (directory / "tokens").write_text("admin,admin,1,system:masters\n%s,agent,2\n" % SECRET)
        run_program(["openssl", "genrsa", "-out", directory / "key"], check=True)
        host.start("etcd", TOOLS + "/bin/etcd", cwd=directory)
        options = [
            "--etcd-servers=http://127.0.0.1:2379",
            "--advertise-address=" + host.address,
            "--cert-dir=.",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
            "--disable-admission-plugins=ServiceAccount",
            "--service-account-issuer=test",
            "--service-account-key-file=key",
            "--service-account-signing-key-file=key",
        ]
        host.start("apiserver", TOOLS + "/bin/kube-apiserver", *options, cwd=directory)
        self.url, self.ca = "https://%s:6443" % host.address, str(directory / "apiserver.crt")
        config = {
            "clusters": [
                {"name": "c", "cluster": {"server": self.url, "certificate-authority": self.ca}}
            ],
            "users": [{"name": "u", "user": {"token": SECRET}}],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "x",
        }
        self.kubeconfig = directory / "kubeconfig"
        self.kubeconfig.write_text(json.dumps(config))
        wait_for("Kubernetes", lambda: self.call("GET", "/api/v1/namespaces/default"), 300)

    def call(self, method, path, body=None):
        headers = {"Authorization": "Bearer admin"}
        response = requests.request(
            method, self.url + path, json=body, headers=headers, verify=self.ca, timeout=60
        )
        response.raise_for_status()
        return response.json()

    def add_pod(self, name, address, ready):
        """Reports a running pod, as a node would."""
        path = "/api/v1/namespaces/default/pods"
        metadata = {"name": name, "labels": {"app": "proconsul", "component": "server"}}
        spec = {"containers": [{"name": "server", "image": "proconsul"}]}
        pod = self.call("POST", path, {"metadata": metadata, "spec": spec})
        conditions = [{"type": "Ready", "status": str(ready)}]
        pod["status"] |= {"phase": "Running", "podIP": address, "conditions": conditions}
        self.call("PUT", "%s/%s/status" % (path, name), pod)

    def grant(self, role):
        path = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/"
        binding = {
            "metadata": role["metadata"],
            "subjects": [{"kind": "User", "name": "agent"}],
            "roleRef": {"kind": "Role", "name": role["metadata"]["name"]},
        }
        self.call("POST", path + "roles", role)
        self.call("POST", path + "rolebindings", binding)


def test_an_agent_finds_the_ready_pods():
    with Site(1, namespaces=True) as site:
        server, kubernetes = site.servers[0], Kubernetes(site)
        kubernetes.add_pod("ready", server.address, True)
        kubernetes.add_pod("starting", site.address_of(77), False)
        entry = "%s kubeconfig=%s" % (GUIDE["k8s-entry"].strip(), kubernetes.kubeconfig)
        agent = site.start_agent({"retry_join": [entry]}, settled=False)
        wait_for("the refusal", lambda: "pods is forbidden" in agent.log())
        kubernetes.grant(yaml.safe_load(GUIDE["role.yaml"]))
        agent.store("key", "value")
        assert discover(entry).stdout.split() == [server.address]
