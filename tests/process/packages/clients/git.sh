publish() {
  git init --quiet --initial-branch main "$ROOT/team/demo.git"
  cd "$ROOT/team/demo.git"
  echo "$1" >version
  head -c 1M /dev/urandom >filler
  git add .
  git -c user.name=test -c user.email=test@example.org commit --quiet --message "$1"
  git branch --force release
}

remove() { git -C "$ROOT/team/demo.git" branch --delete release; }

with_git() {
  git clone --quiet --branch release "$(url_with_login)/team/demo.git"
  cat demo/version
}

# A clone lists branches, so in an outage it has to accept stale ones.
with_git_stale() { URL=$URL/-/stale with_git; }
