# A tag vVERSION publishes the archives, multi-architecture images and OCI charts that release/build makes.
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
        include:
          - {runner: ubuntu-24.04, parts: archive images charts}
          - {runner: ubuntu-24.04-arm, parts: archive images}
          - {runner: macos-15, parts: archive}
          - {runner: macos-15-intel, parts: archive}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - name: The tag names the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: dtolnay/rust-toolchain@1.100.1
      - uses: azure/setup-helm@v4
      - run: |
          owner=$(echo "$GITHUB_REPOSITORY_OWNER" | tr '[:upper:]' '[:lower:]')
          release/build --out dist --registry "ghcr.io/$owner" ${{ matrix.parts }}
          rm dist/SHA256SUMS
      - uses: actions/upload-artifact@v4
        with: {name: "${{ matrix.runner }}", path: dist}

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with: {merge-multiple: true}
      - uses: azure/setup-helm@v4
      - name: Log in
        run: |
          echo "REGISTRY=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_ENV"
          echo "VERSION=${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - name: Images
        run: |
          for name in undb undb-operator; do
            image=$REGISTRY/$name:$VERSION
            for architecture in amd64 arm64; do
              docker load --input "$name-$VERSION-$architecture.tar"
              docker tag "$image" "$image-$architecture"
              docker push "$image-$architecture"
            done
            docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          done
      - name: Charts
        run: for chart in ./*.tgz; do helm push "$chart" "oci://$REGISTRY/charts"; done
      - name: Archives
        run: |
          sha256sum undb-*.tar.gz undb-*.tgz >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes undb-*.tar.gz undb-*.tgz SHA256SUMS
