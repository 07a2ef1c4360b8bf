# Checks one ecosystem in $HOME, an empty folder: run.sh PROGRAM TOOLS NAME. tests/release/ecosystems/check starts it.
#
# NAME.sh defines these functions:
#   publish VERSION   adds a version to the origin's folder, $root
#   client            runs the client in its home folder, and writes the version that it got to the file `got`
#   check             the assertions
set -euo pipefail
program=$1
tools=$2
name=$3
scripts=$PWD/tests/release/ecosystems
guide=$PWD/docs/other-clients.md
work=$HOME
root=$work/root
ORIGIN=https://127.0.0.1:9001
# The same files on a second server.
DOWNLOADS=https://127.0.0.1:9002
CACHE=https://127.0.0.1:8400
node_flags=()
node=
origin=

fail() { echo "failed: $*" >&2 && exit 1; }

stop() { # stop [PID]
  [ -n "$1" ] || return 0
  kill "$1" || true
  wait "$1" || true
}

eventually() { # eventually COMMAND...
  for _ in {1..300}; do
    "$@" &>/dev/null && return
    sleep 0.1
  done
  fail "timed out: $*"
}

block() { # block HEADING LANGUAGE
  sed -n "/^##* $1/,/^\`\`\`\$/p" "$guide" | sed "1,/^\`\`\`$2\$/d; \$d" | grep .
}

# Runs a recipe of the guide. Only hosts and system folders are replaced.
recipe() { # recipe HEADING
  block "$1" bash | sed "s|cache.example|127.0.0.1|; s|modules.example|${ORIGIN#*//}|; s|forge.example|${DOWNLOADS#*//}|
    s|/etc/|$HOME/etc/|" >recipe.sh
  source ./recipe.sh
}

stop_origin() {
  echo "== the origin stops"
  stop "$origin"
  origin=
}

# Starts an empty node, and an origin that has 1.0.0.
start() { # start CONFIGURATION
  echo "== a new node with: $1"
  stop "$node"
  stop "$origin"
  rm -rf data "$root"
  mkdir "$root"
  publish 1.0.0
  env -C "$root" python3 "$scripts/origin.py" "$work/tls.pem" "$work/tls.key" 9001 9002 >requests 2>>origin.log &
  origin=$!
  echo "$1" >config.toml
  "$program" serve --config config.toml --data data --listen 127.0.0.1:8300 --http "${CACHE#*//}" --cluster-key-file cluster.key \
    --auth tokens --rules rules --tokens tokens --http-tls-cert tls.pem --http-tls-key tls.key --origin-ca ca.pem \
    --mirror "$name:files=$ORIGIN" "${node_flags[@]}" &>>node.log &
  node=$!
  eventually openssl s_client -connect "${DOWNLOADS#*//}"
  eventually curl --fail --unix-socket data/admin.sock http://localhost/-/readyz
}

# Runs a function as a user with no cache, and sets `status`. Within `if` or `||`, bash would ignore its errors.
as_new_user() { # as_new_user FUNCTION
  home=$(mktemp -d "$work/home.XXXX")
  printf "machine %s login ci password $TOKEN\n" 127.0.0.1 127.0.0.1:8400 >"$home/.netrc"
  set +e
  (
    set -e
    HOME=$home
    cd
    "$1"
  ) &>output
  status=$?
  set -e
  cat output
}

gets() { # gets VERSION [FUNCTION]
  echo "== expecting $1"
  as_new_user "${2:-client}"
  ((status == 0)) || fail "the client exited with $status"
  [ "$(cat "$home/got")" = "$1" ] || fail "the client got $(cat "$home/got"), not $1"
}

fails_with() { # fails_with PATTERN [FUNCTION]
  echo "== expecting the error $1"
  as_new_user "${2:-client}"
  ((status != 0)) || fail "the client succeeded"
  grep -qE "$1" output || fail "the client failed for another reason"
}

# Prints the guide's rules, with a second for each minute.
documented_rules() { block 'More clients' toml | sed 's/=60s/=1s/'; }
outlive_rules() { sleep 1.1; }

# Makes the node check one file, as if it had expired before the others.
expire() { curl -sSf -o /dev/null --oauth2-bearer "$TOKEN" -H 'Cache-Control: no-cache' "$CACHE/$name/$1"; }

sha256() { sha256sum "$1" | cut -d' ' -f1; }
direct_requests() { grep -v ' datad-gossip/' requests; }

# Cold, after a release, and in an outage.
works() { # works [FUNCTION]
  start "$(documented_rules)"
  gets 1.0.0 "$@"
  publish 2.0.0
  outlive_rules
  gets 2.0.0 "$@"
  if direct_requests; then fail "the client bypassed the node"; fi
  stop_origin
  outlive_rules
  gets 2.0.0 "$@"
}

is_stale_with() { # is_stale_with CONFIGURATION
  start "$1"
  gets 1.0.0
  publish 2.0.0
  outlive_rules
  gets 1.0.0
}

bypasses() { # bypasses FILE ERROR
  start "$(documented_rules)"
  gets 1.0.0
  publish 2.0.0
  outlive_rules
  gets 2.0.0
  direct_requests | grep -F "$1" || fail "the client did not get $1 from the origin"
  stop_origin
  fails_with "$2"
}

trap 'stop "$node"; stop "$origin"' EXIT
cd "$work"
ip link set lo up
certify=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
"${certify[@]}" -subj /CN=ca -keyout ca.key -out ca.pem
"${certify[@]}" -subj /CN=server -keyout tls.key -out tls.pem -CA ca.pem -CAkey ca.key \
  -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
export SSL_CERT_FILE=$work/ca.pem
"$program" keygen --out cluster.key
"$program" token ci --out ci.token >tokens
chmod 600 tokens
echo 'ci read *' >rules
TOKEN=$(cat ci.token)

source "$scripts/$name.sh"
check
