# Save this as .github/workflows/deploy.yml. Replace OWNER and COMMIT with the nomadpy repository and commit that your cluster runs.
name: Deploy

on:
  push:
    branches: [main]
  pull_request:
    types: [opened, synchronize, reopened, closed]

permissions:
  contents: read
  id-token: write

concurrency: deploy-${{ github.event.pull_request.number || 'main' }}

jobs:
  deploy:
    runs-on: ubuntu-24.04
    # Give each environment its own DEPLOY_CONTEXT variable, and limit production to the main branch. The value is the output of
    # nomadpy context share -role ci -issuer github -subject repo:OWNER/REPO:environment:NAME github
    environment: ${{ github.event_name == 'push' && 'production' || 'previews' }}
    steps:
      - uses: actions/checkout@v5
      - uses: OWNER/nomadpy/.github/actions/deploy@COMMIT
        with:
          context: ${{ vars.DEPLOY_CONTEXT }}
          # Leave these unset if the runner can reach port 4646.
          ssh: ${{ vars.DEPLOY_SSH }}
          ssh-key: ${{ secrets.DEPLOY_SSH_KEY }}
          ssh-known-hosts: ${{ vars.DEPLOY_KNOWN_HOSTS }}
