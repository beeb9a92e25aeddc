name: Deploy with nomadpy
description: Deploy the repository's application. A pull request gets a preview, which is removed when it closes.

inputs:
  context:
    description: The output of `nomadpy context share`, from a secret.
    required: true
  directory:
    description: The project's directory.
    default: .
  args:
    description: More arguments for `up`, one per line, such as -pull. To select files, set COMPOSE_FILE, which `down` also uses.
    default: ""
  ttl:
    description: How long a preview lasts after its last deployment.
    default: 72h

runs:
  using: composite
  steps:
    - name: Install the CLI
      shell: bash
      run: |
        python3 -m venv "$RUNNER_TEMP/nomadpy-uv"
        cd "$GITHUB_ACTION_PATH/../../.."
        "$RUNNER_TEMP/nomadpy-uv/bin/pip" install --quiet --disable-pip-version-check "uv==$(grep -A1 '^name = "uv"' uv.lock | sed -n 's/^version = "\(.*\)"/\1/p')"
        UV_PROJECT_ENVIRONMENT="$RUNNER_TEMP/nomadpy" "$RUNNER_TEMP/nomadpy-uv/bin/uv" sync --quiet --frozen --no-default-groups
    - name: Deploy
      shell: bash
      working-directory: ${{ inputs.directory }}
      env:
        NOMADPY_CI_CONTEXT: ${{ inputs.context }}
        NOMADPY_CI_ARGS: ${{ inputs.args }}
        NOMADPY_CI_TTL: ${{ inputs.ttl }}
        NOMADPY_CI_NUMBER: ${{ github.event.pull_request.number }}
        NOMADPY_CI_STATE: ${{ github.event.pull_request.state }}
      run: |
        if [ -z "$NOMADPY_CI_CONTEXT" ]; then
          echo "::error::The context is empty. Check the secret's name. Pull requests from forks get no secrets."
          exit 1
        fi
        NOMADPY_CONFIG_DIR=$(mktemp -d -p "$RUNNER_TEMP")
        export NOMADPY_CONFIG_DIR
        trap 'rm -rf "$NOMADPY_CONFIG_DIR"' EXIT
        nomadpy="$RUNNER_TEMP/nomadpy/bin/nomadpy"
        printenv NOMADPY_CI_CONTEXT | "$nomadpy" context import -use -
        # A Compose file can read the environment.
        unset NOMADPY_CI_CONTEXT
        mapfile -t args < <(tr -d '\r' <<<"$NOMADPY_CI_ARGS" | grep .)
        if [ -z "$NOMADPY_CI_NUMBER" ]; then
          "$nomadpy" up "${args[@]}"
        elif [ "$NOMADPY_CI_STATE" = closed ]; then
          "$nomadpy" down -preview "pr-$NOMADPY_CI_NUMBER"
        else
          "$nomadpy" up -preview "pr-$NOMADPY_CI_NUMBER" -ttl "$NOMADPY_CI_TTL" "${args[@]}"
        fi
