name: Release

# Pushing a tag builds a draft release, which can still be deleted. Publishing the draft uploads its
# files to PyPI and the container registry. PyPI never accepts the same file name twice.
on:
  push:
    tags: ["v*"]
  release:
    types: [published]

permissions:
  contents: read

jobs:
  # The tests and the audit.
  ci:
    if: github.event_name == 'push'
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

  # The jobs that can write (this one, pypi, image and pages) run none of the project's or its
  # dependencies' code.
  draft:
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
      - run: |
          gh release create "$GITHUB_REF_NAME" ./* --repo "$GITHUB_REPOSITORY" --draft --verify-tag --generate-notes \
            --prerelease="$PRERELEASE"
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}

  # The files of a draft can be replaced, so check that this workflow built them from the tag.
  verify:
    if: github.event_name == 'release' && startsWith(github.ref_name, 'v')
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      attestations: read
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}
      # False for a pre-release, and for a fix to an older version.
      latest: ${{ steps.latest.outputs.latest }}
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - run: |
          gh release download "$GITHUB_REF_NAME" --pattern '*.whl' --dir files/wheels
          gh release download "$GITHUB_REF_NAME" --pattern '*.oci.tar' --dir files/images
          for file in files/*/*; do
            gh attestation verify "$file" --repo "$GH_REPO" --source-ref "$GITHUB_REF" --source-digest "$GITHUB_SHA" \
              --signer-workflow "$GH_REPO/.github/workflows/release.yml"
          done
      - id: latest
        run: |
          latest=$(gh release list --json tagName,isLatest --jq 'any(.isLatest and .tagName == env.GITHUB_REF_NAME)')
          echo "latest=$latest" >>"$GITHUB_OUTPUT"
      - id: upload
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: verified
          path: files
          if-no-files-found: error

  pypi:
    needs: verify
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.verify.outputs.artifact }}
      - uses: pypa/gh-action-pypi-publish@7245906fb61fa33a13554f9d5fb856fe61758086 # v1.14.3
        with:
          packages-dir: wheels
          # Lets the job run again after it has uploaded only one wheel.
          skip-existing: true

  image:
    needs: verify
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.verify.outputs.artifact }}
      - run: podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - name: Push one manifest for both architectures
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,} version=${GITHUB_REF_NAME#v}
          podman manifest create release
          for arch in x86_64 aarch64; do
            podman manifest add release "oci-archive:images/peermon-$version-linux-$arch.oci.tar"
          done
          podman manifest push --all release "docker://$image:$version"
          if [ "$LATEST" = true ]; then
            podman manifest push --all release "docker://$image:latest"
          fi
        env:
          LATEST: ${{ needs.verify.outputs.latest }}

  manual:
    needs: verify
    if: needs.verify.outputs.latest == 'true'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: cargo install --locked mdbook@0.5.4
      - run: make book
      - uses: actions/upload-pages-artifact@184611a949513b20f61dfa428290541c8711cfdf # v5.0.1
        with:
          path: target/book

  pages:
    needs: manual
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - id: deploy
        uses: actions/deploy-pages@368f82528645a54fb793d4d04e342629a3f51346 # v5.0.1
