"""The `completion` command, and the completion scripts and installer for bash, zsh, and fish."""

import os
import pathlib
from collections.abc import Callable

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.output import say
from nomadpy.runtime.files.presence import exists

_BASH = """\
# nomadpy completion for bash. To enable it in this shell: source <(nomadpy completion bash)
_nomadpy() {
    local IFS=$'\\n'
    COMPREPLY=($(nomadpy __complete bash "${COMP_LINE:0:COMP_POINT}" 2>/dev/null))
    if [ "${COMPREPLY[0]}" = ":files" ]; then
        COMPREPLY=()
        compopt -o default
    fi
}
complete -F _nomadpy nomadpy
"""
_ZSH = """\
#compdef nomadpy
# nomadpy completion for zsh. To enable it in this shell: source <(nomadpy completion zsh)
_nomadpy() {
    local -a found
    local tab=$'\\t' line
    for line in "${(@f)$(nomadpy __complete zsh "${(@Q)words[2,CURRENT]}" 2>/dev/null)}"; do
        if [[ $line == ":files" ]]; then
            compset -P '-*='
            _files
            return
        fi
        [[ -n $line ]] && found+=("${${line//:/\\\\:}/$tab/:}")
    done
    _describe nomadpy found
}
if [[ $funcstack[1] == _nomadpy ]]; then
    _nomadpy
else
    (( $+functions[compdef] )) || { autoload -Uz compinit && compinit }
    compdef _nomadpy nomadpy
fi
"""
_FISH = """\
# nomadpy completion for fish. To enable it in this shell: nomadpy completion fish | source
function __nomadpy_complete
    set -l words (commandline -opc)
    set -l current (commandline -ct)
    set -l found (nomadpy __complete fish $words[2..] "$current" 2>/dev/null)
    if test "$found[1]" = ":files"
        set -l flag (string match -r '^-+[^=]*=' -- $current)
        for name in (__fish_complete_path (string replace -r '^-+[^=]*=' '' -- "$current"))
            echo "$flag$name"
        end
    else if set -q found[1]
        printf '%s\\n' $found
    end
end
complete -c nomadpy -f -a '(__nomadpy_complete)'
"""
SCRIPTS = {"bash": _BASH, "zsh": _ZSH, "fish": _FISH}
_MARK = "# nomadpy completion"


@command(
    "completion <bash|zsh|fish>",
    "Print a shell script that enables tab completion for commands, flags, IDs, and names.\n\n"
    "To install completion for all of your shells, run `nomadpy -autocomplete-install`.",
    operands=(1, 1),
    general=False,
    examples=("nomadpy completion bash",),
)
def completion(call: Call) -> int:
    """Print a shell completion script."""
    shell = call.operand()
    if shell not in SCRIPTS:
        raise UsageError(f'Unsupported shell "{shell}". Use one of: {", ".join(SCRIPTS)}')
    print(SCRIPTS[shell], end="")
    return 0


def install() -> int:
    """Install completion for every shell that has a configuration file in the home directory."""
    done = []
    for shell, (settings, script) in _shell_paths().items():
        if not exists(settings.parent if shell == "fish" else settings):
            continue
        _write(script, SCRIPTS[shell])
        if shell != "fish" and _MARK not in _read(settings):
            line = f'[ -r "{script}" ] && . "{script}" {_MARK}\n'
            _write(settings, _with_newline(_read(settings)) + line)
        done.append(shell)
    if not done:
        raise CliError(
            "No shell configuration found: your home directory has no .bashrc, .zshrc, or .config/fish.\n"
            "To print a completion script, run: nomadpy completion bash"
        )
    say(f"Installed completion for {', '.join(done)}. Start a new shell to use it.")
    return 0


def uninstall() -> int:
    """Undo `install`."""
    done = []
    for shell, (settings, script) in _shell_paths().items():
        existed = exists(script)
        if existed:
            _try_file_operation(script.unlink, script)
        text = "" if shell == "fish" else _read(settings)
        if _MARK in text:
            kept = [line for line in text.splitlines(keepends=True) if _MARK not in line]
            _write(settings, "".join(kept))
        if existed or _MARK in text:
            done.append(shell)
    say(f"Removed completion from {', '.join(done)}." if done else "Completion was not installed.")
    return 0


def _shell_paths() -> dict[str, tuple[pathlib.Path, pathlib.Path]]:
    """Return each shell's configuration file and script path. fish loads its script directory automatically."""
    home = pathlib.Path.home()
    data = pathlib.Path(os.environ.get("XDG_DATA_HOME") or home / ".local/share") / "nomadpy"
    config = pathlib.Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config") / "fish"
    zsh = pathlib.Path(os.environ.get("ZDOTDIR") or home) / ".zshrc"
    return {
        "bash": (home / ".bashrc", data / "completion.bash"),
        "zsh": (zsh, data / "completion.zsh"),
        "fish": (config / "config.fish", config / "completions/nomadpy.fish"),
    }


def _with_newline(text: str) -> str:
    return text if not text or text.endswith("\n") else text + "\n"


def _read(path: pathlib.Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="surrogateescape")
    except FileNotFoundError:
        return ""
    except OSError as cause:
        raise CliError(f"Cannot read {path}: {cause.strerror}") from cause


def _write(path: pathlib.Path, text: str) -> None:
    def write() -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8", errors="surrogateescape")

    _try_file_operation(write, path)


def _try_file_operation(operation: Callable[[], object], path: pathlib.Path) -> None:
    try:
        operation()
    except OSError as cause:
        raise CliError(f"Cannot write {path}: {cause.strerror}") from cause
