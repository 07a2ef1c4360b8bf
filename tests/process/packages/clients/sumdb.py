"""Adds a version of example.test/Demo to a static Go checksum database in $ROOT. All records fit into one tile."""

import os
import subprocess
import sys
from base64 import b64encode
from hashlib import sha256
from pathlib import Path

NAME, VERSION = "localhost", sys.argv[1]
FOLDER = Path(os.environ["ROOT"], "sumdb")
KEY, LEAVES = FOLDER / "key.pem", FOLDER / "leaves"


def base64(content):
    return b64encode(content).decode()


def openssl(*arguments):
    return subprocess.check_output(["openssl", *arguments])


def write(name, content):
    (FOLDER / name).parent.mkdir(parents=True, exist_ok=True)
    (FOLDER / name).write_bytes(content)


def h1(files):
    lines = "".join(f"{sha256(path.read_bytes()).hexdigest()}  {name}\n" for name, path in sorted(files.items()))
    return "h1:" + base64(sha256(lines.encode()).digest())


def tree_hash(hashes):
    if len(hashes) == 32:
        return hashes
    left = 1 << (len(hashes) - 1).bit_length() - 1
    return sha256(b"\1" + tree_hash(hashes[:left]) + tree_hash(hashes[left:])).digest()


if not KEY.exists():
    write(KEY, openssl("genpkey", "-algorithm", "ed25519"))
    write(LEAVES, b"")
    write(f"{NAME}/supported", b"")
public = b"\1" + openssl("pkey", "-in", KEY, "-pubout", "-outform", "DER")[-32:]
key_id = sha256(f"{NAME}\n".encode() + public).digest()[:4]
write("verifier", f"{NAME}+{key_id.hex()}+{base64(public)}".encode())

source = Path(f"example.test/Demo@{VERSION}")
record = f"example.test/Demo {VERSION} {h1({str(path): path for path in source.rglob('*') if path.is_file()})}\n"
record += f"example.test/Demo {VERSION}/go.mod {h1({'go.mod': source / 'go.mod'})}\n"
leaves = LEAVES.read_bytes() + sha256(b"\0" + record.encode()).digest()
count = len(leaves) // 32
head = f"go.sum database tree\n{count}\n{base64(tree_hash(leaves))}\n"
write("head", head.encode())
signature = base64(key_id + openssl("pkeyutl", "-sign", "-rawin", "-inkey", KEY, "-in", FOLDER / "head"))
write(LEAVES, leaves)
write(f"{NAME}/tile/8/0/000.p/{count}", leaves)
write(f"{NAME}/lookup/example.test/!demo@{VERSION}", f"{count - 1}\n{record}\n{head}\n— {NAME} {signature}\n".encode())
