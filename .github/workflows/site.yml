# Builds the manual as a site, which fails on a broken link. The artifact is the site, ready for any web server.
name: Site

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  site:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: tests/site
      - uses: actions/upload-artifact@v5
        with:
          name: site
          path: target/manual/site
