publish() {
  local file=$ROOT/noarch/demo-$1-0.tar.bz2
  local fields="\"name\":\"demo\",\"version\":\"$1\",\"build\":\"0\",\"build_number\":0,\"depends\":[],\"noarch\":\"generic\""
  mkdir -p info "$ROOT"/{noarch,linux-64}
  echo "$1" >version
  echo "{$fields}" >info/index.json
  echo version >info/files
  tar cjf "$file" info version
  printf '"%s":{%s,"sha256":"%s","size":%s}\n' "${file##*/}" "$fields" "$(sha256 "$file")" "$(stat -c%s "$file")" >>"$ROOT/packages"
  printf '{"info":{"subdir":"noarch"},"packages":{%s}}' "$(paste -sd, "$ROOT/packages")" >"$ROOT/noarch/repodata.json"
  echo '{"info":{"subdir":"linux-64"},"packages":{}}' >"$ROOT/linux-64/repodata.json"
  zstd -qf "$ROOT"/*/repodata.json
}

with_micromamba() {
  micromamba create --yes --no-rc --root-prefix "$PWD/root" --prefix "$PWD/env" --platform linux-64 \
    --override-channels --channel "http://ci:$TOKEN@$NODE/conda" demo >&2
  cat env/version
}
