"""`completion`: the scripts that let bash, zsh and fish complete command lines, and where they are installed."""

from __future__ import annotations

import os
import pathlib
from collections.abc import Callable

from nomadpy.cli.command import Call, command
from nomadpy.cli.errors import CliError, UsageError
from nomadpy.cli.output import say

_BASH = """\
# Completes nomadpy in bash. To use it now: source <(nomadpy completion bash)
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
# Completes nomadpy in zsh. To use it now: source <(nomadpy completion zsh)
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
# Completes nomadpy in fish. To use it now: nomadpy completion fish | source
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
    "Print the script that lets a shell complete commands, flags, ids and names.\n"
    "To install it for all shells that you use: nomadpy -autocomplete-install",
    operands=(1, 1),
    general=False,
    examples=("nomadpy completion bash",),
)
def completion(call: Call) -> int:
    """Print."""
    shell = call.operand()
    if shell not in SCRIPTS:
        raise UsageError(f'There is no completion for "{shell}"; it is one of {", ".join(SCRIPTS)}')
    print(SCRIPTS[shell], end="")
    return 0


def install() -> int:
    """`-autocomplete-install`: for every shell that has a file of settings in the home folder."""
    done = []
    for shell, (settings, script) in _places().items():
        if not (settings.parent if shell == "fish" else settings).exists():
            continue
        _write(script, SCRIPTS[shell])
        if shell != "fish" and _MARK not in _read(settings):
            line = f'[ -r "{script}" ] && . "{script}" {_MARK}\n'
            _write(settings, _ended(_read(settings)) + line)
        done.append(shell)
    if not done:
        raise CliError(
            "No shell is set up here: there is no .bashrc, .zshrc or .config/fish in your home folder.\n"
            "Print a script with: nomadpy completion bash"
        )
    say(
        f"Completion is installed for {', '.join(done)}. It works in shells that are started from now on."
    )
    return 0


def uninstall() -> int:
    """`-autocomplete-uninstall`: take back what `install` did."""
    done = []
    for shell, (settings, script) in _places().items():
        there = script.exists()
        if there:
            _tried(script.unlink, script)
        text = "" if shell == "fish" else _read(settings)
        if _MARK in text:
            kept = [line for line in text.splitlines(keepends=True) if _MARK not in line]
            _write(settings, "".join(kept))
        if there or _MARK in text:
            done.append(shell)
    say(
        f"Completion is removed from {', '.join(done)}."
        if done
        else "Completion was not installed."
    )
    return 0


def _places() -> dict[str, tuple[pathlib.Path, pathlib.Path]]:
    """For each shell its settings and the script's place. fish reads a folder of scripts itself."""
    home = pathlib.Path.home()
    data = pathlib.Path(os.environ.get("XDG_DATA_HOME") or home / ".local/share") / "nomadpy"
    config = pathlib.Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config") / "fish"
    zsh = pathlib.Path(os.environ.get("ZDOTDIR") or home) / ".zshrc"
    return {
        "bash": (home / ".bashrc", data / "completion.bash"),
        "zsh": (zsh, data / "completion.zsh"),
        "fish": (config / "config.fish", config / "completions/nomadpy.fish"),
    }


def _ended(text: str) -> str:
    return text if not text or text.endswith("\n") else text + "\n"


def _read(path: pathlib.Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="surrogateescape")
    except FileNotFoundError:
        return ""
    except OSError as cause:
        raise CliError(f"{path} cannot be read: {cause.strerror}") from cause


def _write(path: pathlib.Path, text: str) -> None:
    def write() -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8", errors="surrogateescape")

    _tried(write, path)


def _tried(act: Callable[[], object], path: pathlib.Path) -> None:
    try:
        act()
    except OSError as cause:
        raise CliError(f"{path} cannot be written: {cause.strerror}") from cause
