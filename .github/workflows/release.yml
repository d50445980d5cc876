name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  # The tests and the audit.
  ci:
    uses: ./.github/workflows/ci.yml

  build:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    outputs:
      # Another job could replace an artifact of the same name, but not one with the same ID.
      artifact: ${{ steps.upload.outputs.artifact-id }}
    container:
      image: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag is the version
        run: test "v$(cargo pkgid --locked -p peermon | sed 's/.*[#@]//')" = "$GITHUB_REF_NAME"
      - run: rustup target add aarch64-unknown-linux-gnu x86_64-pc-windows-gnu
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - run: make dist ARCHITECTURES="x86_64 aarch64"
        env:
          # The maintainer of the .deb. If these repository variables are not set, it has a placeholder.
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      # The packages, their symbols (*.debug) and SHA256SUMS.
      - id: upload
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  # The tools that this job downloads must not be able to alter the packages.
  bills-of-materials:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - run: |
          mkdir bills
          cargo install --locked cargo-cyclonedx@0.5.10
          cargo cyclonedx --manifest-path crates/peermon/Cargo.toml --format json --target all
          cp crates/peermon/peermon.cdx.json bills/
          cd web
          npm ci
          npm pkg set version="${GITHUB_REF_NAME#v}"
          npm sbom --sbom-format cyclonedx --omit dev >../bills/peermon-web.cdx.json
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: bills
          path: bills
          if-no-files-found: error

  # Only this job can write, and it runs none of the project's or its dependencies' code.
  publish:
    needs: [build, bills-of-materials]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      id-token: write
      attestations: write
      artifact-metadata: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.build.outputs.artifact }}
      - run: sha256sum --check SHA256SUMS
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: bills
          path: ${{ runner.temp }}/bills
      - run: |
          cp "$RUNNER_TEMP"/bills/peermon.cdx.json "$RUNNER_TEMP"/bills/peermon-web.cdx.json .
          sha256sum -- *.cdx.json >>SHA256SUMS
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-checksums: SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" ./* --repo "$GITHUB_REPOSITORY" --draft --verify-tag --generate-notes
        env:
          GH_TOKEN: ${{ github.token }}
