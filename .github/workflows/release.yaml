# Publishes a release when a tag such as v0.2.0 is pushed: the files of `cargo xtask release` for
# both architectures, and the image and the chart in the repository's registry.
#
# NEVER RUN: the project has no public repository yet. The tests check this file with actionlint.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The packages need a C library at least as new as this Debian's.
    container: rust:1.100-bookworm
    env:
      EVERGATE_URL: ${{ github.server_url }}/${{ github.repository }}
    steps:
      - uses: actions/checkout@v4
      - name: Build
        run: |
          git config --global --add safe.directory "$PWD"
          grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          cargo xtask release deb rpm tarball image
      - name: Package the chart
        if: matrix.runner == 'ubuntu-24.04'
        run: cargo xtask release chart
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.runner }}
          path: target/dist/evergate*

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Push the image and the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          podman manifest create evergate
          for archive in evergate-*-image-*.tar; do
            podman manifest add evergate "oci-archive:$archive"
          done
          podman manifest push --all evergate "docker://$registry/evergate:$version"
          helm push "evergate-$version.tgz" "oci://$registry/charts"
      - name: Create the release
        run: |
          sha256sum evergate* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes evergate* SHA256SUMS
