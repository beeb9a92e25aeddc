name: Deploy with nomadpy
description: Plan, deploy or promote the repository's application, or plan or apply a cluster's directory.

inputs:
  command:
    description: One of up, plan, promote, cluster-plan and cluster-apply. In a pull request, up deploys a preview, which is removed when it closes. Plans go to the job's summary.
    default: up
  context:
    description: The output of `nomadpy context share`. If it was shared with -issuer, the job needs the id-token permission. Otherwise, it is a secret.
    required: true
  source-context:
    description: For promote, the context that the release comes from.
    default: ""
  secrets:
    description: For cluster-apply, the directory's secrets, as lines of NAME=VALUE or as a JSON object.
    default: ""
  directory:
    description: The project's directory.
    default: .
  args:
    description: More arguments, one per line, such as -pull or -name=shop. For a cluster's directory, its path.
    default: ""
  ttl:
    description: How long a preview lasts after its last deployment.
    default: 72h
  allow-outside:
    description: What a preview may connect to besides its own services, separated by spaces, as for `up -allow-outside`.
    default: ""
  ssh:
    description: USER@HOST of a server to connect through, if the runner cannot reach the API. The user needs no shell.
    default: ""
  ssh-key:
    description: That user's private key, from a secret.
    default: ""
  ssh-known-hosts:
    description: The servers' lines from a known_hosts file. Required with ssh-key.
    default: ""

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
        NOMADPY_CI_COMMAND: ${{ inputs.command }}
        NOMADPY_CI_SOURCE: ${{ inputs.source-context }}
        NOMADPY_CI_SECRETS: ${{ inputs.secrets }}
        NOMADPY_CI_ARGS: ${{ inputs.args }}
        NOMADPY_CI_TTL: ${{ inputs.ttl }}
        NOMADPY_CI_OUTSIDE: ${{ inputs.allow-outside }}
        NOMADPY_CI_SSH: ${{ inputs.ssh }}
        NOMADPY_CI_SSH_KEY: ${{ inputs.ssh-key }}
        NOMADPY_CI_KNOWN_HOSTS: ${{ inputs.ssh-known-hosts }}
        NOMADPY_CI_NUMBER: ${{ github.event.pull_request.number }}
        NOMADPY_CI_STATE: ${{ github.event.pull_request.state }}
      run: |
        if [ -z "$NOMADPY_CI_CONTEXT" ]; then
          echo "::error::The context is empty. Check the name of its variable or secret. Pull requests from forks get no secrets."
          exit 1
        fi
        if [ -n "$NOMADPY_CI_SSH_KEY" ] && { [ -z "$NOMADPY_CI_SSH" ] || [ -z "$NOMADPY_CI_KNOWN_HOSTS" ]; }; then
          echo "::error::ssh-key requires ssh and ssh-known-hosts."
          exit 1
        fi
        NOMADPY_CONFIG_DIR=$(mktemp -d -p "$RUNNER_TEMP")
        export NOMADPY_CONFIG_DIR

        # The output includes that of builds and services, which must not issue workflow commands.
        exec 2>&1
        resume=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')
        trap 'rm -rf "$NOMADPY_CONFIG_DIR"; printf "\n::%s::\n" "$resume"' EXIT
        echo "::stop-commands::$resume"

        connection=()
        if [ -n "$NOMADPY_CI_SSH" ]; then
          connection+=(-ssh "$NOMADPY_CI_SSH" -ssh-option BatchMode=yes)
        fi
        if [ -n "$NOMADPY_CI_SSH_KEY" ]; then
          (umask 077 && printenv NOMADPY_CI_SSH_KEY | tr -d '\r' >"$NOMADPY_CONFIG_DIR/key")
          connection+=(-ssh-option "IdentityFile=$NOMADPY_CONFIG_DIR/key" -ssh-option IdentitiesOnly=yes)
        fi
        if [ -n "$NOMADPY_CI_KNOWN_HOSTS" ]; then
          printenv NOMADPY_CI_KNOWN_HOSTS | tr -d '\r' >"$NOMADPY_CONFIG_DIR/known_hosts"
          connection+=(-ssh-option "UserKnownHostsFile=$NOMADPY_CONFIG_DIR/known_hosts" -ssh-option StrictHostKeyChecking=yes)
        fi
        nomadpy="$RUNNER_TEMP/nomadpy/bin/nomadpy"
        if ! printenv NOMADPY_CI_CONTEXT | "$nomadpy" context import -use -name target "${connection[@]}" -; then
          echo 'If a firewall or SSH keeps the runner out, see "Let the runner reach the cluster" in the manual.'
          exit 1
        fi
        if [ "$NOMADPY_CI_COMMAND" = promote ]; then
          printenv NOMADPY_CI_SOURCE | "$nomadpy" context import -name source "${connection[@]}" -
        fi
        # A Compose file can read the environment, but not the shell's own variables.
        secrets=$NOMADPY_CI_SECRETS
        unset NOMADPY_CI_SOURCE NOMADPY_CI_SECRETS
        unset NOMADPY_CI_CONTEXT NOMADPY_CI_SSH_KEY ACTIONS_ID_TOKEN_REQUEST_URL ACTIONS_ID_TOKEN_REQUEST_TOKEN

        mapfile -t args < <(tr -d '\r' <<<"$NOMADPY_CI_ARGS" | grep .)
        plan() {
          # The exit code 2 means that the cluster differs from the files.
          { "$nomadpy" "$1" plan -markdown "${args[@]}" || [ $? -eq 2 ]; } | tee -a "$GITHUB_STEP_SUMMARY"
        }
        if [ "$NOMADPY_CI_COMMAND" = plan ]; then
          plan stack
        elif [ "$NOMADPY_CI_COMMAND" = cluster-plan ]; then
          plan cluster
        elif [ "$NOMADPY_CI_COMMAND" = cluster-apply ]; then
          printf '%s' "$secrets" | "$nomadpy" cluster apply -secrets - "${args[@]}"
        elif [ "$NOMADPY_CI_COMMAND" = promote ]; then
          "$nomadpy" stack promote -context source -to-context target "${args[@]}"
        elif [ "${NOMADPY_CI_COMMAND:-up}" != up ]; then
          echo "The command must be up, plan, promote, cluster-plan or cluster-apply."
          exit 1
        elif [ -z "$NOMADPY_CI_NUMBER" ]; then
          "$nomadpy" up "${args[@]}"
        elif [ "$NOMADPY_CI_STATE" = closed ]; then
          # Pass on the arguments that decide which stack was deployed.
          selection=()
          flag='^--?(f|name|env-file|profile|namespace|region)'
          for index in "${!args[@]}"; do
            if [[ ${args[index]} =~ $flag= ]]; then
              selection+=("${args[index]}")
            elif [[ ${args[index]} =~ $flag$ ]]; then
              selection+=("${args[@]:index:2}")
            fi
          done
          "$nomadpy" down -preview "pr-$NOMADPY_CI_NUMBER" "${selection[@]}"
        else
          read -ra outside <<< "${NOMADPY_CI_OUTSIDE//$'\n'/ }"
          for destination in "${outside[@]}"; do
            args=("-allow-outside=$destination" "${args[@]}")
          done
          "$nomadpy" up -preview "pr-$NOMADPY_CI_NUMBER" -ttl "$NOMADPY_CI_TTL" "${args[@]}"
        fi
