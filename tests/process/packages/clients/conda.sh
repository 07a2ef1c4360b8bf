# The indexes name the folders of packages and shards by absolute URLs.
serve_shards() {
  mkdir "$ROOT/shards"
  serve
}

publish() {
  local file=$ROOT/pool/demo-$1-0.tar.bz2
  local fields="\"name\":\"demo\",\"version\":\"$1\",\"build\":\"0\",\"build_number\":0,\"depends\":[],\"noarch\":\"generic\""
  mkdir -p info "$ROOT"/{pool,noarch,linux-64}
  echo "$1" >version
  echo "{$fields}" >info/index.json
  echo version >info/files
  tar cjf "$file" info version
  printf '"%s":{%s,"sha256":"%s","size":%s}\n' "${file##*/}" "$fields" "$(sha256 "$file")" "$(stat -c%s "$file")" >>"$ROOT/packages"
  write_indexes
}

remove() {
  : >"$ROOT/packages"
  write_indexes
}

write_indexes() {
  printf '{"info":{"subdir":"noarch","base_url":"%s"},"packages":{%s},"repodata_version":2}' \
    "$ORIGIN/pool" "$(paste -sd, "$ROOT/packages")" >"$ROOT/noarch/repodata.json"
  echo '{"info":{"subdir":"linux-64"},"packages":{}}' >"$ROOT/linux-64/repodata.json"
  zstd -qf "$ROOT"/*/repodata.json
  [ ! -d "$ROOT/shards" ] || python3 "$SCRIPTS/shards.py"
}

with_micromamba() {
  # It drops the credentials of a channel URL for packages that it finds in shards.
  echo "machine 127.0.0.1 login ci password $TOKEN" >.netrc
  micromamba create --yes --no-rc --root-prefix "$PWD/root" --prefix "$PWD/env" --platform linux-64 \
    --ssl-verify "$CA" --override-channels --channel "$URL" demo >&2
  cat env/version
}

with_micromamba_shards() { MAMBA_USE_SHARDS=true with_micromamba; }

with_pixi() {
  echo "machine 127.0.0.1 login ci password $TOKEN" >.netrc
  printf '%s\n' '[workspace]' 'name = "app"' "channels = ['$URL']" 'platforms = ["linux-64"]' '[dependencies]' "${1:-demo} = '*'" >pixi.toml
  pixi install >&2
  cat .pixi/envs/default/version
}

# The origin lacks this package, so pixi reads no shard of `demo`.
with_pixi_for_another() { ! with_pixi another; }
