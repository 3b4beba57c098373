# Downloads the packages of Debian's newest backported kernel into `kernel`, and prints its release.
# The mirror is that of this machine's apt, whose settings stay as they are.
# shellcheck disable=SC2016 # apt expands these fields.
mirror=$(apt-get indextargets --format '$(LABEL)|$(REPO_URI)' | sed -n 's/^Debian|//p' | head -n 1)
mkdir -p apt/lists/partial apt/none kernel
key=/usr/share/keyrings/debian-archive-keyring.gpg
echo "deb [signed-by=$key] $mirror trixie-backports main" >apt/sources.list
set -- -oDir::Etc::SourceList="$PWD/apt/sources.list" -oDir::Etc::SourceParts="$PWD/apt/none" \
    -oDir::State::Lists="$PWD/apt/lists" -oDir::State::status=/dev/null -oDir::Cache="$PWD/apt"
apt-get "$@" -qq update >&2
release=$(apt-cache "$@" depends linux-image-amd64 | sed -n 's/.*Depends: linux-image-//p')
cd kernel || exit
apt-get "$@" -qq download "linux-base-$release" "linux-binary-$release" "linux-modules-$release" >&2
echo "$release"
