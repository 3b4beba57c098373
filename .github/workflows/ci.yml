# The same as every other host of this project runs: .ci/run, as root, on Debian.
name: ci
on:
  push:
    branches: [main]
  pull_request:
  # These two run the full tier.
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    env:
      FULL: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
    container:
      image: debian:bookworm
      # Namespaces, mounts, cgroups and TUN devices of the tests are real ones.
      options: --privileged --cgroupns=host --device /dev/net/tun
    steps:
      - name: What rustup and cargo need
        run: |
          apt-get -qq update
          apt-get -qq -y --no-install-recommends install bzip2 ca-certificates curl gcc git libc6-dev
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the latest release from history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Rust
        run: |
          curl -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain 1.100 --profile minimal --component clippy,rustfmt
          echo "$HOME/.cargo/bin" >> "$GITHUB_PATH"
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target/kernels
          key: ci-${{ hashFiles('Cargo.lock') }}
          restore-keys: ci-
      - if: env.FULL != 'true'
        run: bash .ci/run
        timeout-minutes: 60
      - if: env.FULL == 'true'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # "Re-run jobs" resumes a run that failed or ran out of time.
      - if: env.FULL == 'true'
        uses: actions/cache/restore@v4
        with:
          path: target/passed
          key: passed-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: passed-${{ github.run_id }}-
      - if: env.FULL == 'true'
        run: bash .ci/run --full
        timeout-minutes: 345
      - if: failure() && env.FULL == 'true'
        uses: actions/cache/save@v4
        with:
          path: target/passed
          key: passed-${{ github.run_id }}-${{ github.run_attempt }}
      - name: Serial logs and captures of machines that failed
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: qemu
          path: /tmp/quelea-qemu-*
          if-no-files-found: ignore
