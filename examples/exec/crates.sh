#!/bin/sh
# Mirrors packages of crates.io. The key serde/1.0.219 is a file. Try it:
#   cargo run -- dev --exec examples/exec/crates.sh
#   curl -O http://127.0.0.1:8401/serde/1.0.219
set -eu
case $1 in
has) test -f "$2" ;;
keys) find . -type f ! -path '*/.*' | cut -c 3- ;;
update)
  name=${2%%/*} version=${2#*/}
  if [ -n "${DATAD_PEER_URL:-}" ]; then # another node has it
    url=$DATAD_PEER_URL/$2
  else
    url=${ORIGIN:-https://static.crates.io/crates}/$name/$name-$version.crate
  fi
  new=$(mktemp .new.XXXXXX)
  trap 'rm -f "$new"' EXIT
  status=$(curl --silent --show-error --output "$new" --write-out '%{http_code}' "$url")
  case $status in
  200) mkdir -p "$name" && mv "$new" "$2" ;;
  403 | 404) exit 44 ;;
  429 | 503) exit 75 ;;
  *) echo "it answered $status" >&2 && exit 1 ;;
  esac
  ;;
remove) rm -f "$2" ;;
*) exit 64 ;;
esac
