name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag is the version
        run: test "v$(cargo pkgid --locked -p peermon | sed 's/.*[#@]//')" = "$GITHUB_REF_NAME"
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: make dist ARCHITECTURES="x86_64 aarch64"
      - name: Write the bills of materials
        run: |
          cargo install --locked cargo-cyclonedx
          cargo cyclonedx --manifest-path crates/peermon/Cargo.toml --format json --target all
          cp crates/peermon/peermon.cdx.json target/dist/
          (cd web && npx --yes npm@10 sbom --sbom-format cyclonedx --omit dev) >target/dist/peermon-web.cdx.json
          cd target/dist && sha256sum -- *.cdx.json >>SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  # Only this job can write, and it runs none of the project's or its dependencies' code.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" ./* --repo "$GITHUB_REPOSITORY" --draft --verify-tag --generate-notes
        env:
          GH_TOKEN: ${{ github.token }}
