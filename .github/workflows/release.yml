# Publishes the packages, the chart and the images of a version tag, such as v0.1.1.
#
# It needs the repository variables IMAGE (such as registry.example/team/ferry) and REGISTRY_USER,
# and the secret REGISTRY_TOKEN.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  IMAGE: ${{ vars.IMAGE }}
  REGISTRY_USER: ${{ vars.REGISTRY_USER }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
      - name: Check the versions and variables before the long builds
        run: |
          : "${IMAGE:?set this repository variable}" "${REGISTRY_USER:?set this repository variable}"
          need() { grep -qxF "$1" "$2" || { echo "$2 lacks the line: $1"; exit 1; }; }
          version=${GITHUB_REF_NAME#v}
          need "version = \"$version\"" Cargo.toml
          need "version: $version" deploy/helm/Chart.yaml
          need "appVersion: $version" deploy/helm/Chart.yaml

  test:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 100
    container:
      image: rust:1.95-bookworm
      # Reaps the servers that tests kill.
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory '*'
      # scripts/tool fetches helm and actionlint with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run

  packages:
    needs: check
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # The full binary needs the glibc that it was built with, or a newer one.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          # cargo cannot install from a shallow clone.
          fetch-depth: 0
          persist-credentials: false
      # The checkout belongs to the runner's user, not to the container's.
      - run: git config --global --add safe.directory '*'
      # The binaries are optimised with a profile, which llvm-profdata merges.
      - run: rustup component add llvm-tools
      - run: make dist
      - run: make test-install
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: dist/
          if-no-files-found: error

  images:
    needs: [test, packages]
    strategy:
      matrix:
        target: [sidecar, full]
        arch: [amd64, arm64]
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    env:
      TARGET: ${{ matrix.target }}
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: dist
      - run: docker build --file deploy/Containerfile --build-arg BINARIES=dist --target "$TARGET" --tag ferry dist
      - name: Run the image
        run: docker run --rm --read-only --volume "$PWD/policies:/policies:ro" ferry check /policies/etcd.yaml
      - if: matrix.target == 'full'
        run: docker run --rm --read-only --user 12345 ferry demo --count 200 --seconds 2
      - name: Push it under a tag of its architecture
        env:
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
        run: |
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          tag=$IMAGE:${GITHUB_REF_NAME#v}-$TARGET-$ARCH
          docker tag ferry "$tag"
          docker push "$tag"

  publish:
    needs: [packages, images]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v4
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - name: Package the chart, with the image's address as its default
        run: |
          sed -i "s|registry.example/ferry|$IMAGE|" deploy/helm/values.yaml
          helm package deploy/helm --destination dist
      - name: Merge and verify the checksums
        working-directory: dist
        run: |
          { cat SHA256SUMS-*; sha256sum -- *.tgz; } >SHA256SUMS
          rm SHA256SUMS-*
          sha256sum --check --strict SHA256SUMS
      - name: Join the architectures' images
        env:
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
        run: |
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          tag=$IMAGE:${GITHUB_REF_NAME#v}
          docker buildx imagetools create --tag "$tag" "$tag"-full-{amd64,arm64}
          docker buildx imagetools create --tag "$tag-sidecar" "$tag"-sidecar-{amd64,arm64}
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag \
            --prerelease=${{ contains(github.ref_name, '-') }} \
            --notes "See [the changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
