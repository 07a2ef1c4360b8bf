# Runs containers from the image of a release, for tests/release/artifacts and tests/release/kubernetes.

# Runs the script again in namespaces of its own. It has only a loopback interface there, and its processes and mounts end with it.
isolate() { # isolate RELEASE_FOLDER
  if [ $$ != 1 ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    if env -i PATH="$PATH" HOME="$work" unshare --net --pid --mount-proc --kill-child "$0" "$1"; then
      exit 0
    fi
    tail -n 8 "$work"/*.log >&2
    exit 1
  fi
  # Process 1 ignores signals that it does not handle.
  trap 'exit 1' INT TERM HUP
  set -E
  trap 'echo "failed in line $LINENO: $BASH_COMMAND" >&2' ERR
  umask 022
  release=$(realpath "$1")
  work=$HOME
  cd "$work"
  ip link set lo up
}

fail() {
  echo "$1" >&2
  exit 1
}

eventually() { # eventually COMMAND...
  local deadline=$((SECONDS + 180))
  until "$@" >attempt.log 2>&1; do
    ((SECONDS < deadline)) || fail "timed out: $*"
    sleep 0.5
  done
}

# Unpacks the image into `bundle`, and its configuration into image.json.
unpack_image() {
  skopeo copy --quiet "oci-archive:$(echo "$release"/*.oci.tar)" oci:image:test
  skopeo inspect --config oci:image:test | jq .config >image.json
  umoci unpack --image image:test bundle
  # A container runtime creates these.
  ln -s /proc/self/fd bundle/rootfs/dev/fd
  mkdir bundle/rootfs/secrets
  touch bundle/rootfs/etc/hosts bundle/rootfs/dev/{null,urandom}
  echo '127.0.0.1 localhost' >hosts
}

# Mounts the image read-only, with NAME/data, NAME/secrets and NAME/tmp as volumes. NAME/env is the environment.
create_container() { # create_container NAME
  mkdir -p "$1"/{root,secrets}
  cp -a bundle/rootfs/{data,tmp} "$1"
  mount --bind -o ro bundle/rootfs "$1/root"
  local path
  for path in data secrets tmp; do
    mount --bind "$1/$path" "$1/root/$path"
  done
  for path in /dev/null /dev/urandom /proc; do
    mount --bind "$path" "$1/root$path"
  done
  mount --bind hosts "$1/root/etc/hosts"
  jq -r '.process.env[]' bundle/config.json >"$1/env"
}

# Runs a command as the image's user.
inside() { # inside NAME COMMAND...
  local user variables
  user=$(jq -r '.process.user | "\(.uid):\(.gid)"' bundle/config.json)
  mapfile -t variables <"$1/env"
  setpriv --no-new-privs chroot --userspec="$user" "$1/root" env -i "${variables[@]}" "${@:2}"
}

start_container() { # start_container NAME ARGUMENT...
  inside "$1" "$(jq -r '.Entrypoint[]' image.json)" "${@:2}" >"$1/out" 2>"$1.log" &
  echo $! >"$1/job"
}

pid_of() { sed -n 's/^ready .* pid //p' "$1/out"; }

# Fails unless the node exits cleanly.
stop_container() { # stop_container NAME
  kill -s "$(jq -r .StopSignal image.json)" "$(pid_of "$1")"
  wait "$(cat "$1/job")"
}

# Serves the repository org/repo at `origin_template`, and sets `origin` to the process id.
start_origin() {
  git init --quiet --initial-branch=main source
  echo content >source/file
  git -C source add file
  git -C source -c user.name=test -c user.email=test@localhost commit --quiet --message first
  git clone --quiet --bare source origin/org/repo.git
  python3 "$checkout/tests/release/git_origin.py" origin 8000 2>origin.log &
  origin=$!
  origin_template='http://127.0.0.1:8000/{key}.git'
  eventually git ls-remote http://127.0.0.1:8000/org/repo.git
}

clone_through() { # clone_through URL
  rm -rf clone
  GIT_TERMINAL_PROMPT=0 timeout 120 git clone --quiet "$1/org/repo" clone
  cmp source/file clone/file
}
