serve() { exec python3 "$SCRIPTS/hub.py"; }

publish() {
  local commit
  commit=$(sha1sum <<<"$1" | cut -c-40)
  mkdir "$ROOT/$commit"
  echo "$1" >"$ROOT/$commit/version"
  head -c 3M /dev/urandom >"$ROOT/$commit/model.bin"
  printf 'version\n%s\n' "$1" >"$ROOT/$commit/train.csv"
  echo '{"tokenizer_class": "PreTrainedTokenizerFast"}' >"$ROOT/$commit/tokenizer_config.json"
  printf '{"added_tokens": [], "model": {"type": "WordLevel", "vocab": {"%s": 0, "?": 1}, "unk_token": "?"}}' "$1" \
    >"$ROOT/$commit/tokenizer.json"
  ln -sfn "$commit" "$ROOT/main"
}

remove() {
  publish removal
  rm "$ROOT"/main/{version,train.csv,tokenizer.json,tokenizer_config.json}
}

hub_client() {
  # The mock advertises Xet without serving it. A mirror has to hide it.
  [ "$URL" != "$ORIGIN" ] || export HF_HUB_DISABLE_XET=1
  HF_ENDPOINT=$URL HF_TOKEN=$TOKEN HF_HUB_DISABLE_TELEMETRY=1 HF_UPDATE_DOWNLOAD_COUNTS=0 python3 - 2>warnings ||
    { cat warnings >&2 && return 1; }
  ! grep Retrying warnings >&2
}

# Probes for several optional files.
with_transformers() {
  hub_client <<'END'
from transformers import AutoTokenizer

print(AutoTokenizer.from_pretrained("team/demo").convert_ids_to_tokens(0))
END
}

with_datasets() {
  hub_client <<'END'
import datasets

# The export is a separate service, whose address does not follow HF_ENDPOINT.
datasets.config.USE_PARQUET_EXPORT = False
print(datasets.load_dataset("team/demo", split="train")[0]["version"])
END
}

with_snapshot_download() {
  hub_client <<'END'
from huggingface_hub import snapshot_download

print(open(snapshot_download("team/demo") + "/version").read().strip())
END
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
# This comes first, because an outage falls back to the newest commit that was downloaded completely.
snapshot = pathlib.Path(hub.snapshot_download("team/demo"))
names = ["model.bin", "tokenizer.json", "tokenizer_config.json", "train.csv", "version"]
files = list(hub.list_repo_tree("team/demo"))
assert [(file.path, file.xet_hash) for file in files] == [(name, xet_hash) for name in names], files
assert hub.get_paths_info("team/demo", ["model.bin", "absent", "version"])[0].xet_hash == xet_hash
assert hub.HfFileSystem().info("team/demo/version", refresh=True)["size"] == 6
version = pathlib.Path(hub.hf_hub_download("team/demo", "version", cache_dir="single")).read_text().strip()
assert (snapshot / "model.bin").read_bytes() == pathlib.Path(os.environ["ROOT"], snapshot.name, "model.bin").read_bytes()
hub.hf_hub_download("team/demo", "model.bin", cache_dir="single")
assert not hub.file_exists("team/demo", "optional.json")
assert not hub.repo_exists("team/typo")
hub.auth_check("team/demo")
if not xet_hash:
    hub.login(os.environ["HF_TOKEN"])
    assert hub.whoami()["name"] == os.environ.get("SUBJECT", "ci")
print(version)
END
}
