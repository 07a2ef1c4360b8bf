"""Moves the packages of each repodata.json in $ROOT into a shard (CEP 16)."""

import json
import os
import subprocess
from hashlib import sha256
from pathlib import Path

import msgpack

ROOT, ORIGIN = Path(os.environ["ROOT"]), os.environ["ORIGIN"]


def compress(content):
    return subprocess.check_output(["zstd", f"--stream-size={len(content)}"], input=content)


for path in ROOT.glob("*/repodata.json"):
    repodata = json.loads(path.read_text())
    packages = {name: record | {"sha256": bytes.fromhex(record["sha256"])} for name, record in repodata["packages"].items()}
    # As in a real channel, no two platforms have the same shard. pixi would download only one of them.
    removed = ["demo-0.9.0-0.tar.bz2"] if path.parent.name == "noarch" else []
    shard = compress(msgpack.packb({"packages": packages, "packages.conda": {}, "removed": removed}))
    (ROOT / f"shards/{sha256(shard).hexdigest()}.msgpack.zst").write_bytes(shard)
    info = repodata["info"] | {"base_url": f"{ORIGIN}/pool/", "shards_base_url": f"{ORIGIN}/shards/"}
    index = path.with_name("repodata_shards.msgpack.zst")
    index.write_bytes(compress(msgpack.packb({"version": 1, "info": info, "shards": {"demo": sha256(shard).digest()}})))
    # nginx derives its ETag from the size and the second of the last change.
    os.utime(index, (0, 1_700_000_000 + len(packages)))
    path.write_text(json.dumps(repodata | {"packages": {}}))
    path.with_suffix(".json.zst").write_bytes(compress(path.read_bytes()))
