nginx_rules='types { application/vnd.pypi.simple.v1+json json; text/html html; } index index.json index.html; rewrite ^/packages(/.*) $1 break;'

serve_pypiserver() { exec pypi-server run --host 127.0.0.1 --port "$PORT" --disable-fallback "$ROOT"; }

# Publishes Debian's wheel of setuptools, on an HTML page.
publish_dependency() {
  local wheels=(/usr/share/python-wheels/setuptools-*.whl)
  mkdir -p "$ROOT/simple/setuptools"
  cp -p "${wheels[0]}" "$ROOT"
  echo "<a href='$ORIGIN/packages/${wheels[0]##*/}#sha256=$(sha256 "${wheels[0]}")'>${wheels[0]##*/}</a>" >"$ROOT/simple/setuptools/index.html"
}

publish() {
  publish_dependency
  local info=demo-$1+cpu.dist-info wheel=demo-$1+cpu-py3-none-any.whl
  mkdir -p "$info" "$ROOT/simple/demo"
  echo "$1" >demo.txt
  printf 'Metadata-Version: 2.1\nName: demo\nVersion: %s+cpu\nRequires-Dist: setuptools\n' "$1" | tee "$ROOT/$wheel.metadata" >"$info/METADATA"
  printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' >"$info/WHEEL"
  printf '%s,,\n' demo.txt "$info"/{METADATA,WHEEL,RECORD} >"$info/RECORD"
  python3 -m zipfile -c "$ROOT/$wheel" demo.txt "$info"
  printf '{"filename":"%s","url":"%s","hashes":{"sha256":"%s"},"core-metadata":{"sha256":"%s"},"upload-time":"%s"}\n' \
    "$wheel" "$ORIGIN/packages/$wheel" "$(sha256 "$ROOT/$wheel")" "$(sha256 "$info/METADATA")" "$(published)" >>"$ROOT/files"
  printf '{"meta":{"api-version":"1.0"},"name":"demo","files":[%s]}' "$(paste -sd, "$ROOT/files")" >"$ROOT/simple/demo/index.json"
}

remove() { rm -r "$ROOT"/demo-* "$ROOT/simple/demo"; }

with_pip() {
  PIP_CONFIG_FILE=/dev/null pip3 install --no-compile --disable-pip-version-check --index-url "$(url_with_login)/simple/" --target site "${1:-Demo}"
  cat site/demo.txt
}

with_uv() {
  uv pip install --no-config --no-python-downloads --default-index "$(url_with_login)/simple/" --target site Demo
  cat site/demo.txt
}

# uv asks the first index for every package.
with_uv_two_indexes() { UV_INDEX=$FIRST_URL/simple/ with_uv; }

write_project() {
  printf '%s\n' '[project]' 'name = "app"' 'version = "1"' 'requires-python = ">=3.9"' 'dependencies = ["demo"]' "$@" >pyproject.toml
  echo "machine 127.0.0.1 login ci password $TOKEN" >.netrc
}

# Installs from the lock file that the last direct run has made.
with_uv_origin_lock() {
  export UV_PYTHON_DOWNLOADS=never UV_NO_CONFIG=1 UV_DEFAULT_INDEX=$URL/simple/
  write_project
  if [ "$URL" = "$ORIGIN" ]; then
    uv lock
    cp uv.lock "$ROOT"
  fi
  sed "s|$ORIGIN|$URL|g" "$ROOT/uv.lock" >uv.lock
  uv sync --frozen
  cat .venv/lib/*/site-packages/demo.txt
}

with_poetry() {
  export POETRY_KEYRING_ENABLED=false POETRY_HTTP_BASIC_MIRROR_USERNAME=ci POETRY_HTTP_BASIC_MIRROR_PASSWORD=$TOKEN
  write_project '[[tool.poetry.source]]' 'name = "mirror"' "url = '$URL/simple/'"
  python3 -m venv --without-pip .venv
  poetry install --no-root --no-interaction >&2
  cat .venv/lib/*/site-packages/demo.txt
}

with_uv_lock() {
  write_project
  uv lock --no-config --no-python-downloads --default-index "$URL/simple/"
  sed -n 's/^version = "\(.*\)+cpu"/\1/p' uv.lock
}
