# Save this as .github/workflows/deploy.yml. Replace OWNER and COMMIT with the nomadpy repository and commit that your cluster runs.
# "Run from Git" in the manual has the commands that create each context. If the runner cannot reach port 4646, also pass the
# inputs ssh, ssh-key and ssh-known-hosts.
name: Deploy

on:
  pull_request:
    types: [opened, synchronize, reopened, closed]
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read
  id-token: write

concurrency: deploy-${{ github.event.pull_request.number || github.ref_type }}

jobs:
  plan:
    if: github.event_name == 'pull_request' && github.event.action != 'closed'
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: OWNER/nomadpy/.github/actions/deploy@COMMIT
        with:
          command: plan
          context: ${{ vars.PLAN_CONTEXT }}
          args: -reconcile

  # Limit this environment to the main branch.
  staging:
    if: github.event_name == 'push' && github.ref_type == 'branch'
    runs-on: ubuntu-24.04
    environment: staging
    steps:
      - uses: actions/checkout@v5
      - uses: OWNER/nomadpy/.github/actions/deploy@COMMIT
        with:
          context: ${{ vars.STAGING_CONTEXT }}
          args: -reconcile

  # Limit this environment to the tags, and limit who can push them.
  production:
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    environment: production
    steps:
      - uses: actions/checkout@v5
      - uses: OWNER/nomadpy/.github/actions/deploy@COMMIT
        with:
          command: promote
          source-context: ${{ vars.PROMOTE_CONTEXT }}
          context: ${{ vars.PRODUCTION_CONTEXT }}
          args: |
            -f=compose.yaml
            -reconcile

  # Optional: a copy of the application for each pull request.
  preview:
    if: github.event_name == 'pull_request' && vars.PREVIEW_CONTEXT != ''
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: OWNER/nomadpy/.github/actions/deploy@COMMIT
        with:
          context: ${{ vars.PREVIEW_CONTEXT }}
