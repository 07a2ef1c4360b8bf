"""Adds MODULE VERSION to a static Go checksum database in $ROOT, after $OTHER_RECORDS others."""

import os
import subprocess
import sys
from base64 import b64encode
from hashlib import sha256
from pathlib import Path

NAME = "localhost"
MODULE, VERSION = sys.argv[1:]
TILE_BYTES = 256 * 32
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

source = Path(f"{MODULE}@{VERSION}")
record = f"{MODULE} {VERSION} {h1({str(path): path for path in source.rglob('*') if path.is_file()})}\n"
record += f"{MODULE} {VERSION}/go.mod {h1({'go.mod': source / 'go.mod'})}\n"
leaves = LEAVES.read_bytes() + os.urandom(32 * int(os.environ.get("OTHER_RECORDS", 0)))
leaves += sha256(b"\0" + record.encode()).digest()
count = len(leaves) // 32
head = f"go.sum database tree\n{count}\n{base64(tree_hash(leaves))}\n"
write("head", head.encode())
signature = base64(key_id + openssl("pkeyutl", "-sign", "-rawin", "-inkey", KEY, "-in", FOLDER / "head"))
write(LEAVES, leaves)
hashes = leaves
for level in range(2):
    tiles = [hashes[start : start + TILE_BYTES] for start in range(0, len(hashes), TILE_BYTES)]
    for index, tile in enumerate(tiles):
        write(f"{NAME}/tile/8/{level}/{index:03}" + ("" if len(tile) == TILE_BYTES else f".p/{len(tile) // 32}"), tile)
    hashes = b"".join(tree_hash(tile) for tile in tiles if len(tile) == TILE_BYTES)
write(f"{NAME}/lookup/{MODULE.replace('D', '!d')}@{VERSION}", f"{count - 1}\n{record}\n".encode())
# Each lookup has the latest tree.
for lookup in FOLDER.glob(f"{NAME}/lookup/*/*"):
    lookup.write_text(lookup.read_text().partition("\n\n")[0] + f"\n\n{head}\n— {NAME} {signature}\n")
