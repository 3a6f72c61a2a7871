"""Real S3 servers for the tests of the archive: SeaweedFS, and Garage, which ignores conditional writes.

    with s3.seaweedfs(folder / "s3") as server:
        settings = {"archiveUrl": server.url("shop"), "archiveCredentialsPath": server.credentials_file(folder / "key")}

Each has one empty bucket and static credentials. `tests/install s3` installs the programs.
"""

import contextlib
import datetime
import hashlib
import hmac
import http.client
import json
import os
import pathlib
import secrets
import shutil
import subprocess
import urllib.parse
from collections.abc import Callable, Iterator, Mapping
from xml.etree import ElementTree

import certificates
import cluster as e2e
import configured

BUCKET = "archive"
REGION = "us-east-1"
# Garage demands these forms.
ACCESS_KEY = "GK" + "0123456789ab" * 2
SECRET_KEY = "0123456789abcdef" * 4

# Unit: seconds.
REQUEST_TIMEOUT = 60


class Refused(Exception):
    """The server answered a request with an error."""


class Endpoint:
    """An address at which the bucket is served."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.endpoint = f"http://{address}"
        self.credentials = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
        # Set if `endpoint` has TLS. The requests of the tests themselves go to `address` without it.
        self.authority: certificates.Authority | None = None

    def url(self, prefix: str) -> str:
        """Returns the `archiveUrl` of a prefix in the bucket."""
        return f"s3://{BUCKET}/{prefix}?endpoint={self.endpoint}&region={REGION}"

    def credentials_file(self, path: pathlib.Path) -> pathlib.Path:
        """Writes the credentials as a properties file, or with an authority as a folder, and returns the path."""
        if self.authority:
            path.mkdir(mode=0o700, exist_ok=True)
            for name, value in {**self.credentials, "ca.crt": self.authority.cert.read_text()}.items():
                (path / name).write_text(value)
            return path
        path.touch(mode=0o600)
        path.write_text("".join(f"{name}={value}\n" for name, value in self.credentials.items()))
        return path

    def objects(self, prefix: str = "") -> dict[str, int]:
        """Returns the keys that start with a prefix, in order, with the sizes of their objects."""
        sizes = {}
        query = {"list-type": "2", "prefix": prefix}
        while True:
            page = ElementTree.fromstring(self.call("GET", "", query=query))
            for found in page.iterfind("{*}Contents"):
                sizes[found.findtext("{*}Key", "")] = int(found.findtext("{*}Size", ""))
            if page.findtext("{*}IsTruncated") != "true":
                return dict(sorted(sizes.items()))
            query["continuation-token"] = page.findtext("{*}NextContinuationToken", "")

    def get(self, key: str) -> bytes:
        return self.call("GET", key)

    def put(self, key: str, content: bytes) -> None:
        self.call("PUT", key, content)

    def delete(self, key: str) -> None:
        self.call("DELETE", key)

    def call(self, method: str, key: str, body: bytes = b"", query: Mapping[str, str] | None = None) -> bytes:
        """Sends a request for an object, or for the bucket if `key` is empty, and returns the body of the answer."""
        with self.request(method, key, body, query) as answer:
            return answer.read()

    @contextlib.contextmanager
    def request(
        self, method: str, key: str, body: bytes = b"", query: Mapping[str, str] | None = None
    ) -> Iterator[http.client.HTTPResponse]:
        """Like `call`, but yields the answer with its body unread."""
        path = urllib.parse.quote(f"/{BUCKET}/{key}" if key else f"/{BUCKET}")
        parameters = urllib.parse.urlencode(sorted((query or {}).items()), quote_via=urllib.parse.quote)
        headers = signed_headers(method, self.address, path, parameters, body)
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=REQUEST_TIMEOUT)) as connection:
            connection.request(method, f"{path}?{parameters}" if parameters else path, body, headers)
            answer = connection.getresponse()
            if answer.status >= 300:
                raise Refused(f"{method} {path}: {answer.status} {answer.read(400).decode(errors='replace')}")
            yield answer


class Server(Endpoint):
    """A running server."""

    def __init__(self, address: str, process: subprocess.Popen[bytes], log: pathlib.Path) -> None:
        super().__init__(address)
        self.process = process
        self.log = log

    def await_success(self, what: str, attempt: Callable[[], object]) -> None:
        """Repeats a step of the start until it raises no error."""

        def succeeds() -> bool:
            if self.process.poll() is not None:
                raise e2e.Broken(f"the S3 server ended:\n{self.log.read_text(errors='replace')[-2000:]}")
            try:
                attempt()
            except (OSError, http.client.HTTPException, subprocess.CalledProcessError, Refused):
                return False
            return True

        e2e.await_that(f"{what}, see {self.log}", e2e.START_TIMEOUT, succeeds)

    def await_writable(self) -> None:
        # SeaweedFS needs no volume for a tiny object.
        self.await_success("the bucket to take an object", lambda: self.put("probe", bytes(1 << 16)))
        self.delete("probe")


def signed_headers(method: str, host: str, path: str, parameters: str, body: bytes) -> dict[str, str]:
    """Returns the headers of AWS Signature Version 4."""
    now = datetime.datetime.now(datetime.UTC).strftime("%Y%m%dT%H%M%SZ")
    digest = hashlib.sha256(body).hexdigest()
    headers = {"host": host, "x-amz-content-sha256": digest, "x-amz-date": now}
    names = ";".join(headers)
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    request = "\n".join([method, path, parameters, lines, names, digest])
    scope = f"{now[:8]}/{REGION}/s3/aws4_request"
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])
    signature = f"AWS4{SECRET_KEY}".encode()
    for part in [*scope.split("/"), text]:
        signature = hmac.digest(signature, part.encode(), "sha256")
    fields = f"Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
    return {**headers, "authorization": f"AWS4-HMAC-SHA256 {fields}"}


def program(name: str) -> str:
    cache = pathlib.Path(os.environ.get("RAFTMQ_CACHE") or pathlib.Path.home() / ".cache/raftmq")
    path = shutil.which(name, path=cache / "s3/bin") or shutil.which(name)
    if path is None:
        raise e2e.Broken(f"{name} is missing: run tests/install s3")
    return path


@contextlib.contextmanager
def running(command: list[str], folder: pathlib.Path, address: str) -> Iterator[Server]:
    log = folder / "server.txt"
    with open(log, "ab") as out:
        process = subprocess.Popen(
            command, cwd=folder, stdin=subprocess.DEVNULL, stdout=out, stderr=out, preexec_fn=e2e.end_with_parent
        )
    try:
        yield Server(address, process, log)
    finally:
        # An orderly stop takes SeaweedFS many seconds, and nobody reads the data again.
        process.kill()
        process.wait()


@contextlib.contextmanager
def seaweedfs(folder: pathlib.Path, host: str = "127.0.0.1", tls: bool = False, idle: bool = False) -> Iterator[Server]:
    """Runs SeaweedFS with its data in the new folder `folder/seaweedfs`. Only its S3 service listens on `host`. With
    `idle`, it gets only the processor time that others leave."""
    folder = folder.resolve() / "seaweedfs"
    folder.mkdir(parents=True)
    identity = {
        "name": "tests",
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
        "actions": ["Admin", "Read", "Write", "List"],
    }
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    # In its first seconds the master adds no second volume. One has room for most tests, and is not preallocated.
    (folder / "master.toml").write_text("[master.volume_growth]\ncopy_1 = 1\n")
    services = ("master", "volume", "filer", "s3")
    names = [f"{service}.port{kind}" for service in services for kind in ("", ".grpc")] + ["s3.port.https"] * tls
    ports = dict(zip(names, configured.free_ports(len(names)), strict=True))
    options = {
        **ports,
        "dir": folder,
        "ip": "127.0.0.1",
        "ip.bind": "127.0.0.1",
        "master.peers": "none",
        "master.telemetry": "false",
        "master.volumeSizeLimitMB": 4096,
        "volume.max": 16,
        "volume.minFreeSpace": 0,
        "volume.preStopSeconds": 0,
        # Relative, because the path of a socket has at most 108 bytes.
        "filer.localSocket": "filer.sock",
        "s3.localSocket": "s3.sock",
        "s3": "true",
        "s3.config": folder / "s3.json",
        "s3.ip.bind": host,
        "s3.port.iceberg": 0,
    }
    authority = certificates.Authority(folder / "tls") if tls else None
    if authority:
        pair = authority.issue("s3", [f"IP:{host}"])
        options |= {"s3.cert.file": pair.cert, "s3.key.file": pair.key}
    command = [program("weed"), "server", *(f"-{name}={value}" for name, value in options.items())]
    with running(["chrt", "--idle", "0"] * idle + command, folder, join(host, ports["s3.port"])) as server:
        server.await_success("SeaweedFS to create the bucket", lambda: server.call("PUT", ""))
        if authority:
            server.endpoint, server.authority = f"https://{join(host, ports['s3.port.https'])}", authority
        server.await_writable()
        yield server


@contextlib.contextmanager
def garage(folder: pathlib.Path, host: str = "127.0.0.1") -> Iterator[Server]:
    """Runs Garage with its data in the new folder `folder/garage`. Only its S3 service listens on `host`."""
    folder = folder.resolve() / "garage"
    folder.mkdir(parents=True)
    rpc, port = configured.free_ports(2)
    config = folder / "garage.toml"
    config.write_text(
        f"""metadata_dir = "{folder}/meta"
data_dir = "{folder}/data"
db_engine = "sqlite"
replication_factor = 1
compression_level = "none"
rpc_bind_addr = "127.0.0.1:{rpc}"
rpc_public_addr = "127.0.0.1:{rpc}"
rpc_secret = "{secrets.token_hex(32)}"

[s3_api]
s3_region = "{REGION}"
api_bind_addr = "{join(host, port)}"
"""
    )
    command = [program("garage"), "--config", str(config)]

    def admin(*arguments: str) -> str:
        return subprocess.run([*command, *arguments], capture_output=True, text=True, timeout=60, check=True).stdout

    with running([*command, "server"], folder, join(host, port)) as server:
        server.await_success("Garage to start", lambda: admin("status"))
        node = admin("node", "id", "--quiet").split("@")[0]
        admin("layout", "assign", "--zone", "tests", "--capacity", "100G", node)
        admin("layout", "apply", "--version", "1")
        server.await_success("Garage to create the bucket", lambda: admin("bucket", "create", BUCKET))
        admin("key", "import", "--yes", "-n", "tests", ACCESS_KEY, SECRET_KEY)
        admin("bucket", "allow", "--read", "--write", "--owner", "--key", ACCESS_KEY, BUCKET)
        server.await_writable()
        yield server


def join(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


SERVERS = {"seaweedfs": seaweedfs, "garage": garage}
