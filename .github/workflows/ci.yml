# The same as every other host of this project runs: .ci/run, as root, on Debian.
name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: debian:bookworm
      # Namespaces, mounts, cgroups and TUN devices of the tests are real ones.
      options: --privileged --cgroupns=host --device /dev/net/tun
    steps:
      - name: What rustup and cargo need
        run: |
          apt-get -qq update
          apt-get -qq -y --no-install-recommends install ca-certificates curl gcc git libc6-dev
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the latest release from history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Rust
        run: |
          curl -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal --component clippy,rustfmt
          echo "$HOME/.cargo/bin" >> "$GITHUB_PATH"
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/bin
            ~/.cargo/registry
            target/kernels
          key: ci-${{ hashFiles('Cargo.lock') }}
          restore-keys: ci-
      - run: bash .ci/run
      - name: Serial logs and captures of machines that failed
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: qemu
          path: /tmp/quelea-qemu-*
          if-no-files-found: ignore
