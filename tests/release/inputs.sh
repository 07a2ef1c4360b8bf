# What the result of each part of tests/long depends on. A file counts unless it is known that the part does not read it.

# These run no test of the workspace, so the correction of one does not repeat them.
without_rust_tests=(program ecosystems rolling gateway artifacts kubernetes pods soak workflows tiers field advisories builds platforms manual
  sqlx installs bugs histories scenarios)
with_field_test=(upgrade pods soak workflows tiers field)
# These run only the shipped program.
without_simulator=(program ecosystems rolling gateway artifacts kubernetes soak workflows tiers field advisories)
without_ops=(program ecosystems gateway advisories builds bare-simulator platforms manual installs bugs histories scenarios seeds)

is_among() { [[ " ${*:2} " == *" $1 "* ]]; } # is_among PART PART...

# Prints the pathspecs that a part does not read, apart from pages.
list_unread() { # list_unread PART
  # `identify_inputs` takes the code of this part from parts.sh.
  echo tests/long tests/release/{inputs,parts}.sh
  # Only tests/run runs these.
  echo tests/{quick,run,tidy} tests/tools/{lint-scripts,unlinted.txt} tests/process/{service,walkthrough}.rs
  is_among "$1" builds installs || echo benches
  is_among "$1" "${with_field_test[@]}" || echo tests/field tests/fieldtest
  ! is_among "$1" "${without_rust_tests[@]}" || echo .config tests/{cli,cluster,embed,process}/'*.rs'
  ! is_among "$1" "${without_simulator[@]}" || echo sim/{bugs,examples,regressions,scenarios,src,tests}
  ! is_among "$1" "${without_ops[@]}" || echo ops
  ! is_among "$1" pods soak workflows tiers field || echo ops/{package,release}
  is_among "$1" artifacts kubernetes || echo ops/chart tests/release/containers.sh
  # Each of these is the script of one part.
  for script in artifacts ecosystems kubernetes manual platforms rolling; do
    [ "$1" = "$script" ] || echo "tests/release/$script"
  done
  [ "$1" = platforms ] || echo tests/release/platforms-rustc
  [ "$1" = installs ] || echo tests/release/install
  [ "$1" = manual ] || echo tests/release/upgrade-steps.toml
  [ "$1" = bugs ] || echo sim/bugs
}

# Prints the pages that a part may read: those that its code names outside comments. A name with a variable stands for all of docs/.
list_pages() { # list_pages PART PATHSPEC...
  # The libraries name pages in their messages, but open none. Only rustdoc reads those that they include.
  local code
  code=$(git grep --untracked -hE 'docs/|README\.md|CHANGELOG\.md' -- "${@:2}" ':!src' ':!sim/src' ':!examples' ':!*.toml' |
    grep -vE '^\s*(//|#|""")') || true
  grep -oE 'docs/[a-z-]+\.md' <<<"$code" || true
  ! grep -qE 'docs/[^ "]*[{$*][^ "]*\.md' <<<"$code" || echo docs
  # Test repositories have a README too, so the line must also name the checkout.
  grep -E 'checkout|MANIFEST_DIR|REPOSITORY|ROOT|\.\./' <<<"$code" | grep -oE '(README|CHANGELOG)\.md' || true
  [ "$1" != manual ] || echo CHANGELOG.md
  if [ "$1" = builds ]; then
    git grep -hoE 'docs/[a-z-]+\.md"\)' -- src | tr -d '")'
    echo sim/GUIDE.md
  fi
}

# Prints the files of these pathspecs that exist, in the same order on each machine.
list_files() { # list_files PATHSPEC...
  git ls-files --cached --others --exclude-standard -- "$@" | LC_ALL=C sort -u
}

# Prints the files that the result of a part may depend on.
list_inputs() { # list_inputs PART
  local unread pages
  read -d '' -ra unread < <(list_unread "$1") || true
  local code=(':!*.md' ':!docs' "${unread[@]/#/:!}")
  mapfile -t pages < <(list_pages "$1" "${code[@]}")
  list_files "${code[@]}"
  ((${#pages[@]} == 0)) || list_files "${pages[@]}"
}

# Identifies the files on standard input with their uncommitted changes, and the compiler.
identify_files() {
  {
    # sim/bugs/run updates the lines that name a seed.
    LC_ALL=C xargs -d '\n' grep -asHv '^Found by: ' || true
    rustc --version
  } | sha256sum | cut -c1-12
}

# Prints parts.sh without its comments and without the other parts.
code_of() { # code_of PART
  local script='/^ *#/d; /^$/d'
  local other
  for other in "${release_check[@]}" "${by_name[@]}"; do
    [ "$other" = "$1" ] || script+="; /^$other() {\$/,/^}\$/d"
  done
  sed "$script" tests/release/parts.sh
}

# Identifies the files, the code and the variables that the result of a part may depend on.
identify_inputs() { # identify_inputs PART
  {
    list_inputs "$1" | identify_files
    code_of "$1"
    env | sed -nE '/^LONG_ADVISORIES=/d; /^(LONG_|DATAD_|TEST_COORDINATION=)/p' | LC_ALL=C sort
  } | sha256sum | cut -c1-12
}
