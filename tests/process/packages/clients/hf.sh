serve() { exec python3 "$SCRIPTS/hub.py"; }

publish() {
  local commit
  commit=$(sha1sum <<<"$1" | cut -c-40)
  mkdir "$ROOT/$commit"
  echo "$1" >"$ROOT/$commit/version"
  head -c 3M /dev/urandom >"$ROOT/$commit/model.bin"
  ln -sfn "$commit" "$ROOT/main"
}

remove() {
  publish removal
  rm "$ROOT/main/version"
}

hub_client() {
  # The mock advertises Xet without serving it. A mirror has to hide it.
  [ "$URL" != "$ORIGIN" ] || export HF_HUB_DISABLE_XET=1
  HF_ENDPOINT=$URL HF_TOKEN=$TOKEN HF_HUB_DISABLE_TELEMETRY=1 python3 -
}

# Reads one file of a branch without listing it, as transformers does.
with_hf_hub_download() {
  hub_client <<'END'
from huggingface_hub import hf_hub_download

print(open(hf_hub_download("team/demo", "version", cache_dir="single")).read().strip())
END
}

with_huggingface_hub() {
  hub_client <<'END'
import os, pathlib
import huggingface_hub as hub

xet_hash = "0" * 64 if "HF_HUB_DISABLE_XET" in os.environ else None
files = list(hub.list_repo_tree("team/demo"))
assert [(file.path, file.xet_hash) for file in files] == [("model.bin", xet_hash), ("version", xet_hash)], files
assert hub.get_paths_info("team/demo", ["model.bin", "absent", "version"])[0].xet_hash == xet_hash
assert hub.HfFileSystem().info("team/demo/version", refresh=True)["size"] == 6
snapshot = pathlib.Path(hub.snapshot_download("team/demo"))
version = pathlib.Path(hub.hf_hub_download("team/demo", "version", cache_dir="single")).read_text().strip()
assert (snapshot / "model.bin").read_bytes() == pathlib.Path(os.environ["ROOT"], snapshot.name, "model.bin").read_bytes()
hub.hf_hub_download("team/demo", "model.bin", cache_dir="single")
assert not hub.file_exists("team/demo", "optional.json")
assert not hub.repo_exists("team/typo")
hub.auth_check("team/demo")
if not xet_hash:
    hub.login(os.environ["HF_TOKEN"])
    assert hub.whoami()["name"] != "anonymous"
print(version)
END
}
