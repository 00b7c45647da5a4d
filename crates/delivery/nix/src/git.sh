#!/bin/sh
# The `git` of a confined Nix. Expressions choose the repositories, and the settings of a repository can name programs for git to run.
set -eu
# The first entry leads to this script.
case $PATH in *:*) PATH=${PATH#*:} ;; *) exit 127 ;; esac

directory=. git_dir=
while :; do
  case ${1-} in
    -C) directory=$2 ;;
    --git-dir) git_dir=$2 ;;
    *) break ;;
  esac
  shift 2
done

# Drivers have names of the repository's choice, so no setting of ours can override them.
drivers='^(filter\.|extensions\.partialclone$|remote\..*\.promisor$)'
if found=$(git -C "$directory" ${git_dir:+--git-dir "$git_dir"} config --name-only --get-regexp "$drivers" 2>/dev/null); then
  echo "the repository $directory sets" $found", which is forbidden in a confined evaluation" >&2
  exit 128
fi

# Each submodule has settings of its own.
case ${1-} in
  diff | diff-index) command=$1 && shift && set -- "$command" --ignore-submodules=dirty --no-ext-diff --no-textconv "$@" ;;
esac
exec git -c core.fsmonitor= -c core.hooksPath=/dev/null -c log.showSignature=false -C "$directory" ${git_dir:+--git-dir "$git_dir"} "$@"
