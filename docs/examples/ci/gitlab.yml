# Save this as .gitlab-ci.yml. The runner needs Python, Git and Docker. Set NOMADPY_SOURCE to git+URL@COMMIT.
# "Run from Git" in the manual has the commands that create each context.
# If the runner cannot reach port 4646, also set DEPLOY_SSH, DEPLOY_SSH_KEY and DEPLOY_KNOWN_HOSTS.
default:
  id_tokens:
    NOMADPY_ID_TOKEN:
      aud: nomadpy
  before_script:
    - tools=$(mktemp -d) && trap 'rm -rf "$tools"' EXIT
    - python3 -m venv "$tools" && "$tools/bin/pip" install --quiet uv
    - UV_TOOL_DIR="$tools" UV_TOOL_BIN_DIR="$tools/bin" "$tools/bin/uv" tool install --quiet --python 3.15 "$NOMADPY_SOURCE"
    - export PATH="$tools/bin:$PATH" NOMADPY_CONFIG_DIR="$tools/config"
    - |
      set --
      if [ -n "$DEPLOY_SSH" ]; then
        (umask 077 && printenv DEPLOY_SSH_KEY | tr -d '\r' >"$tools/key")
        printenv DEPLOY_KNOWN_HOSTS | tr -d '\r' >"$tools/known_hosts"
        set -- -ssh "$DEPLOY_SSH" -ssh-option "IdentityFile=$tools/key" -ssh-option "UserKnownHostsFile=$tools/known_hosts"
      fi
    - if [ -n "$SOURCE_CONTEXT" ]; then printenv SOURCE_CONTEXT | nomadpy context import -name source "$@" -; fi
    - printenv DEPLOY_CONTEXT | nomadpy context import -use -name target "$@" -
    - unset DEPLOY_CONTEXT SOURCE_CONTEXT DEPLOY_SSH_KEY NOMADPY_ID_TOKEN

plan:
  variables:
    DEPLOY_CONTEXT: $PLAN_CONTEXT
  # The exit code 2 means that the cluster differs from the files.
  script: nomadpy stack plan -reconcile || [ $? -eq 2 ]
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"

staging:
  variables:
    DEPLOY_CONTEXT: $STAGING_CONTEXT
  script: nomadpy up -reconcile
  environment: staging
  resource_group: staging
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH

# Protect every tag, because whoever can push one can deploy to production.
production:
  variables:
    SOURCE_CONTEXT: $PROMOTE_CONTEXT
    DEPLOY_CONTEXT: $PRODUCTION_CONTEXT
  script: nomadpy stack promote -context source -to-context target -f compose.yaml -reconcile
  environment: production
  resource_group: production
  rules:
    - if: $CI_COMMIT_TAG

# Optional: a copy of the application for each merge request. The servers delete it when its TTL has passed.
preview:
  variables:
    DEPLOY_CONTEXT: $PREVIEW_CONTEXT
  script: nomadpy up -preview "mr-$CI_MERGE_REQUEST_IID" -ttl 48h
  environment: previews
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event" && $PREVIEW_CONTEXT
