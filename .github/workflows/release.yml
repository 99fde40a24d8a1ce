# Runs the tests, and builds, signs and publishes the packages for a tag such as v0.14.0.
#
# The environment `release` needs the secret MINISIGN_SECRET_KEY, the content of a key file made with `minisign -G -W`,
# and the variable MINISIGN_PUBLIC_KEY.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Run the quick tests
        run: |
          rustup update --no-self-update stable
          scripts/test.sh
      # These need root. Without `CI`, a test whose third-party program Ubuntu lacks is skipped.
      - name: Run the other tests
        run: sudo env -u CI HOME="$HOME" PATH="$PATH" scripts/test.sh --rest

  build:
    strategy:
      matrix:
        # The oldest runners, so that the binaries need no newer C library than Debian 12 has.
        include:
          - { arch: amd64, runner: ubuntu-22.04 }
          - { arch: arm64, runner: ubuntu-22.04-arm }
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build the packages
        run: |
          rustup update --no-self-update stable
          SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) scripts/package.sh
          test "$(target/dist/narun --version)" = "narun ${GITHUB_REF_NAME#v}"
      - name: Check the size
        run: scripts/check-binary-size.sh dist target/dist/narun
      - name: Build the image
        env:
          ARCH: ${{ matrix.arch }}
        run: |
          docker build -f packaging/container/Containerfile -t "narun:${GITHUB_REF_NAME#v}" \
            --build-context packages=target/package packaging/container
          docker save -o "target/package/narun-${GITHUB_REF_NAME#v}-image-$ARCH.tar" "narun:${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.arch }}
          path: target/package/narun*
          if-no-files-found: error

  # What users get from source.
  install:
    runs-on: ubuntu-22.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install, and check the size
        run: |
          rustup update --no-self-update stable
          cargo install --locked --path . --root target/installed
          scripts/check-binary-size.sh release target/installed/bin/narun

  # The client without the node. It is built on macOS, and runs there once.
  macos:
    runs-on: macos-14
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build the clients
        run: |
          rustup update --no-self-update stable
          for pair in aarch64:arm64 x86_64:amd64; do
            rustup target add "${pair%:*}-apple-darwin"
            cargo build --locked --profile dist --target "${pair%:*}-apple-darwin"
            cp "target/${pair%:*}-apple-darwin/dist/narun" "narun-${GITHUB_REF_NAME#v}-macos-${pair#*:}"
          done
          test "$(target/aarch64-apple-darwin/dist/narun --version)" = "narun ${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@v4
        with:
          name: client-macos
          path: narun-*-macos-*
          if-no-files-found: error

  # This job runs none of the code that was built, so no dependency can read the key.
  publish:
    needs: [test, build, install, macos]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: release
          merge-multiple: true
      - name: Package the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          helm package packaging/helm/narun --version "$version" --app-version "$version" --destination release
      - name: Install minisign
        run: sudo apt-get update && sudo apt-get install -y minisign
      - name: Sign
        working-directory: release
        env:
          SECRET_KEY: ${{ secrets.MINISIGN_SECRET_KEY }}
          PUBLIC_KEY: ${{ vars.MINISIGN_PUBLIC_KEY }}
        run: |
          sha256sum -- narun* >SHA256SUMS
          for file in *; do
            minisign -S -s <(printenv SECRET_KEY) -m "$file"
            minisign -V -P "$PUBLIC_KEY" -m "$file"
          done
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes 'See CHANGELOG.md.' release/*
