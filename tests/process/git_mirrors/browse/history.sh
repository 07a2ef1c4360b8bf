# Builds a history with awkward names and contents in the current directory. Its ids are the same on every machine.
git init --quiet --initial-branch=trunk
time=1700000000
tick() {
  time=$((time + 1000))
  export GIT_AUTHOR_DATE="$time -0330" GIT_COMMITTER_DATE="$time +0100"
}
commit() { tick && git add --all && git commit --quiet --message "$1" --message 'Ünïcode body'; }

long=$(printf '%0120d' 7)
mkdir -p src/deep/er info a/- submodule "$long"
for name in 'with space' '100%' '%41' '-n' '--help' 'a+b' '*' ':(exclude)src' 'q"\x' 'ü' "$(printf 'latin\351')" \
  HEAD git-receive-pack info/refs a/-/b src.rs src0 src/deep/er/lib.rs "$long/$long" ignored removed retyped; do
  printf 'needle in %s\n' "$name" >"./$name"
done
seq 100 >"$(printf 'old\n\351')"
seq 200000 >large
: >empty
printf 'needle\0binary' >binary
echo '<script>alert(1)</script>' >page.html
echo '$Format:%h %ar$' >version
printf 'ignored export-ignore\nversion export-subst\n*.rs filter=absent diff=absent\n' >.gitattributes
echo 'exit 0' >run && chmod +x run
ln -s src link
ln -s "$long/$long" long-link
git update-index --add --cacheinfo "160000,$(git hash-object empty | tr a-f 1-6),submodule"
commit first
git tag --annotate --message release v1.0
git tag feature

git checkout --quiet -b feature/x
mv old* numbers
sed -i 's/^50$/fifty/' numbers
rm removed && ln -sf run retyped
printf '\0more' >>binary
echo star >>'*'
commit feature

git checkout --quiet trunk
echo more >>./-n
commit second
git branch before-merge
tick && git merge --quiet --no-edit --message merge feature/x
echo more >>src/deep/er/lib.rs
commit third
