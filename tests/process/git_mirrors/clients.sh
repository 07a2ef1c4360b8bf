#!/usr/bin/env bash
# clients.sh CLIENT NODE_URL BARE_REPOSITORY NUMBER: pushes release NUMBER of org/repo to the origin, and uses it through the node
# at once, configured as in docs/ci.md. Run it in an empty directory.
set -euxo pipefail
client=$1 node=$2 origin=$3 number=$4
# No forge has this URL, so a client that bypasses the node fails.
forge=https://127.0.0.1 tag=v1.0.$number
export GIT_CONFIG_GLOBAL=$PWD/gitconfig XDG_CACHE_HOME=$PWD/cache XDG_CONFIG_HOME=$PWD/config
git config --global user.name test
git config --global user.email test@example.org
git config --global "url.$node/.insteadOf" $forge/
git config --global --add "url.$node/.insteadOf" git@127.0.0.1:

git clone -q "$origin" source
cd source
mkdir -p src
echo "VERSION = '$tag'" | tee version.py >version
echo "from setuptools import setup; setup(name='repo', version='1', py_modules=['version'], packages=[])" >setup.py
echo '{"name": "repo", "version": "1.0.0"}' >package.json
echo 'module 127.0.0.1/org/repo.git' >go.mod
printf '[package]\nname = "repo"\n' >Cargo.toml
touch src/lib.rs
git add . && git commit -qm "$tag" && git tag "$tag"
git push -q origin main "$tag" "HEAD:refs/pipelines/$number"
commit=$(git rev-parse HEAD)
cd ..

case $client in
submodules)
  git init -q parent && cd parent
  for module in "web $forge/org/repo.git" "ssh git@127.0.0.1:org/repo.git"; do
    read -r path url <<<"$module"
    git config -f .gitmodules "submodule.$path.path" "$path"
    git config -f .gitmodules "submodule.$path.url" "$url"
    git update-index --add --cacheinfo "160000,$commit,$path"
  done
  git submodule update --init --depth 1
  grep -F "$tag" web/version
  grep -F "$tag" ssh/version
  ;;
runner) # A CI runner fetches the job's commit and reference into an empty repository, with a job token in the URL.
  git init -q job && cd job
  git fetch --depth 20 --prune "${node/\/\////gitlab-ci-token:token@}/org/repo.git" "$commit" "+refs/pipelines/$number:refs/pipelines/$number"
  git checkout -q "$commit"
  grep -F "$tag" version
  ;;
cargo)
  mkdir -p app/src && cd app && touch src/lib.rs
  printf '[package]\nname = "app"\n[dependencies]\nrepo = { git = "%s", tag = "%s" }\n' "$node/org/repo.git" "$tag" >Cargo.toml
  CARGO_HOME=$PWD/home CARGO_NET_OFFLINE=false cargo generate-lockfile
  grep "$commit" Cargo.lock
  ;;
npm)
  echo '{}' >package.json
  npm install --cache cache --registry $forge --no-audit --no-update-notifier "git+$forge/org/repo.git#$tag"
  grep -F "$tag" node_modules/repo/version
  ;;
pip)
  python3 -m pip install --no-index --no-build-isolation --disable-pip-version-check --target site "git+$forge/org/repo.git@$tag"
  grep -F "$tag" site/version.py
  ;;
go)
  GOPATH=$PWD/go GOPROXY=direct GOSUMDB=off GOFLAGS=-modcacherw go mod download "127.0.0.1/org/repo.git@$tag"
  grep -F "$tag" "go/pkg/mod/127.0.0.1/org/repo.git@$tag/version"
  ;;
jj) # A stale listing makes jj abandon the commit that it has just pushed.
  export JJ_USER=test JJ_EMAIL=test@example.org
  git config --global "url.$origin.pushInsteadOf" "$node/org/repo.git"
  jj git clone "$node/org/repo.git" work && cd work
  echo "$tag" >pushed
  jj commit -m pushed
  jj bookmark set main -r @-
  jj git push
  jj git fetch
  grep -F "$tag" pushed
  git -C "$origin" show main:pushed | grep -F "$tag"
  ;;
*) exit 2 ;;
esac
