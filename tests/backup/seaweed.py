"""SeaweedFS on loopback: a real S3 server, which checks signatures and answers ranges by itself."""

import json
import shutil
import signal
import subprocess
import urllib.error
import urllib.request
from contextlib import contextmanager, suppress

import obstore.store
import pytest

from penstock.client.local.ports import free_ports

BUCKET = "backups"
needs_seaweed = pytest.mark.skipif(not shutil.which("weed"), reason="needs `weed` on PATH: conda-forge has seaweedfs")


@contextmanager
def seaweed(folder):
    """Yield its process, and the environment for clients of its bucket. The test's timeout bounds the start."""
    folder.mkdir(parents=True)
    names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    user = {"name": "user", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin"]}
    (folder / "users.json").write_text(json.dumps({"identities": [user]}))
    command = ["weed", "server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-dir={folder}", "-volume.max=100"]
    command += ["-master.volumeSizeLimitMB=1024", "-master.telemetry=false", "-s3.port.iceberg=0"]
    command += [f"-s3.config={folder / 'users.json'}", *(f"-{name}={port}" for name, port in ports.items())]
    endpoint = f"http://127.0.0.1:{ports['s3.port']}"
    with (folder / "log").open("w") as log, subprocess.Popen(command, stdout=log, stderr=log, cwd=folder) as server:
        try:
            while not _takes_objects(ports["filer.port"], endpoint):
                with suppress(subprocess.TimeoutExpired):
                    assert server.wait(0.2) is None, (folder / "log").read_text()
            yield server, {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
        finally:
            server.send_signal(signal.SIGKILL)


def _takes_objects(filer_port, endpoint):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    bucket = obstore.store.S3Store(
        BUCKET,
        endpoint=endpoint,
        access_key_id="key",
        secret_access_key="secret",
        client_options={"allow_http": True},
        retry_config={"max_retries": 0},
    )
    with suppress(OSError):
        try:
            direct.open(f"http://127.0.0.1:{filer_port}/buckets/{BUCKET}/", data=b"", timeout=5).close()
        except urllib.error.HTTPError as refusal:
            refusal.close()
    try:
        bucket.put("ready", b"ready")
    except Exception:  # noqa: BLE001  the library has no common class
        return False
    return True
