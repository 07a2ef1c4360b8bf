#!/bin/sh
# Mirrors Mercurial repositories (hg 6.0 or later). The key org/repo is $ORIGIN/org/repo. On each machine, run as one user:
#   examples/exec/hg.sh serve DATA/exec 9000 &
#   ORIGIN=https://hg.example.org datad-gossip serve --data DATA ... \
#     --exec examples/exec/hg.sh --key-depth 2 --data-url http://127.0.0.1:9000/ --refresh 1m
# Clients then use:
#   hg clone http://NODE/org/repo
#   curl http://NODE/org/repo/raw-file/tip/README
#   curl -O http://NODE/org/repo/archive/tip.tar.gz
#   datad-gossip update org/repo --wait    # after a push, instead of waiting for the refresh
#
# Mirrors accept no pushes, and keep changesets that the origin strips. `hg serve` lists the node's repositories for each request,
# so it slows down with their number. A raw file's path must also be a valid key: no component may start with a dash.
set -eu
export HGPLAIN=1

# Prints everything that a pull can change.
state() { hg -R "$1" log --rev 'head() or bookmark() or heads(public())' --template '{node} {phase} {bookmarks}\n'; }

pull() {
  # hg expands the variable itself, which keeps a secret in the URL out of the process list. Its progress shows the node
  # that the update is alive.
  {
    HGPLAINEXCEPT=progress hg -R "$1" pull --noninteractive --config 'paths.default=$SOURCE' \
      --config paths.default:bookmarks.mode=mirror --config progress.assume-tty=true --config progress.refresh=1 2>&1 &&
      touch "$work/pulled"
  } | tee "$work/log" | stdbuf -oL tr '\r' '\n'
  if [ ! -e "$work/pulled" ]; then
    grep -o 'abort: .*' "$work/log" | sed 's|[a-z]*://[^ ]*|the source|g' >&2
    grep -Eq 'HTTP Error 404|repository .* not found' "$work/log" && exit 44
    grep -Eq 'HTTP Error (429|503)' "$work/log" && exit 75
    exit 1
  fi
}

# Creates the key's scratch folder, and deletes what a killed call left in it.
scratch() {
  work=tmp/$(printf %s "$1" | sha256sum | cut -c -64)
  rm -rf "$work" && mkdir -p "$work"
  trap 'rm -rf "$work"' EXIT
}

case $1 in
has) test -d "repos/$2/.hg" ;;
keys) [ ! -d repos ] || find repos -name .hg -prune | sed 's|^repos/||; s|/\.hg$||' ;;
update)
  case /$2 in */.* | *[!A-Za-z0-9/._+~-]*) echo "not a valid repository name" >&2 && exit 43 ;; esac
  export SOURCE="${DATAD_PEER_URL:-${ORIGIN:?set it to the base URL of the repositories}}/$2"
  scratch "$2"
  if [ -d "repos/$2/.hg" ]; then
    [ ! -e "repos/$2/.hg/store/journal" ] || hg -R "repos/$2" recover
    before=$(state "repos/$2")
    pull "repos/$2"
    [ "$before" = "$(state "repos/$2")" ] && echo changed no || echo changed yes
  else
    hg init "$work/new"
    pull "$work/new"
    find "$work/new" -exec sync {} +
    mkdir -p "repos/$2" && mv "$work/new/.hg" "repos/$2/"
  fi
  find "repos/$2" -exec sync . repos "repos/$2/.." {} +
  ;;
remove) [ ! -d "repos/$2/.hg" ] || { scratch "$2" && mv "repos/$2/.hg" "$work/"; } ;;
describe) echo "version $(state "repos/$2" | sort | sha256sum | cut -c -12)" ;;
serve) # serve FOLDER PORT: run by the operator, not by the node
  mkdir -p "$2/repos" && cd "$2"
  printf '[paths]\n/ = %s/repos/**\n' "$PWD" >hgweb.conf
  # Lazy imports are not thread-safe, and would fail the first concurrent requests.
  export HGDEMANDIMPORT=disable
  # Finds new mirrors immediately, and leaves draft changesets as drafts.
  exec hg serve --web-conf hgweb.conf --address 127.0.0.1 --port "$3" --accesslog /dev/null \
    --config web.refreshinterval=0 --config phases.publish=false --config web.allow-archive=gz,zip --config 'web.deny_push=*'
  ;;
*) exit 64 ;;
esac
