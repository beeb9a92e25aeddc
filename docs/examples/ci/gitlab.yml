# Save this as .gitlab-ci.yml. The runner needs Python, Git and Docker.
# Set NOMADPY_SOURCE to git+URL@COMMIT. Give each environment its own DEPLOY_CONTEXT variable. For production, that is the output of
# nomadpy context share -role ci -issuer gitlab -subject project_path:GROUP/PROJECT:ref_type:branch:ref:main gitlab
# For previews, share another namespace with the subject project_path:GROUP/PROJECT:*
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
    - printenv DEPLOY_CONTEXT | nomadpy context import -use "$@" -
    - unset DEPLOY_CONTEXT DEPLOY_SSH_KEY NOMADPY_ID_TOKEN

production:
  script: nomadpy up
  environment: production
  resource_group: production
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH

# The servers delete a preview when its TTL has passed.
preview:
  script: nomadpy up -preview "mr-$CI_MERGE_REQUEST_IID" -ttl 48h
  environment: previews
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
