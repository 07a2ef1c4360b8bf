# Bundler and gem, with the compact index and the older one.
export GEMRC=$work/gemrc
echo ":sources: [$ORIGIN]" >"$GEMRC"

publish() {
  mkdir -p "$root/gems" "$root/info"
  # Older versions of gem use the compact index only if the root exists.
  echo gems >"$root/index.html"
  echo "Gem::Specification.new('demo', '$1') { |s| s.summary = 'demo'; s.author = 'demo' }" >demo.gemspec
  gem build --silent demo.gemspec --output "$root/gems/demo-$1.gem"
  gem generate_index --silent --directory "$root"
  [ -e "$root/versions" ] || echo --- | tee "$root/versions" >"$root/info/demo"
  echo "$1 |checksum:$(sha256 "$root/gems/demo-$1.gem")" >>"$root/info/demo"
  echo "demo $1 $(md5sum <"$root/info/demo" | cut -d' ' -f1)" >>"$root/versions"
}

locked_version() { sed -n 's/^ *demo (\(.*\))$/\1/p' Gemfile.lock; }

client() {
  export GEM_HOME=$HOME/gem BUNDLE_PATH=$HOME/bundle
  printf '%s\n' "source '$ORIGIN'" "gem 'demo'" >Gemfile
  recipe RubyGems
  grep "remote: $ORIGIN" Gemfile.lock
  locked_version >got
  ls -d "gem/gems/demo-$(cat got)"
}

# Bundler extends its own copy of the index with range requests.
update() {
  client
  publish 2.0.0
  outlive_rules
  bundle update demo
  locked_version >got
}

client_with_cached_root() {
  curl -sSf --netrc "$CACHE/gems/"
  client
}

client_of_older_index() {
  rm -f "$root/index.html" "$root/versions"
  client
}

check() {
  works client_with_cached_root
  works client_of_older_index
  is_stale_with ''
  start "$(documented_rules)"
  gets 2.0.0 update
}
