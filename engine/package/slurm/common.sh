# shellcheck shell=bash disable=SC2034
# What prolog and epilog share. Slurm runs both as root, without a PATH.

# A job's mounts get only the variables that are set below.
# shellcheck disable=SC2046
export -n $(compgen -e) PATH
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C
umask 022
cd / || exit 0

# A failure would drain the node, and anything but numbers is not Slurm's.
[[ ${SLURM_JOB_ID:-}:${SLURM_JOB_UID:-}:${SLURM_JOB_GID:-} =~ ^[0-9]+:[0-9]+:[0-9]+$ ]] || exit 0
folder=/run/daos-jobs/$SLURM_JOB_ID
export DAOS_JOBID=$SLURM_JOB_ID

# The site's settings.
DAOS_SLURM_OPTIONS=defaults DAOS_SLURM_TIMEOUT=60
if [ -r /etc/daos/client.env ]; then
    set -a
    # shellcheck source=/dev/null
    . /etc/daos/client.env
    set +a
fi
# That key is root's. The job's user gets a key from the agent.
unset DAOS_KEY_FILE

# Prints the seconds until the script's deadline. Slurm drains a node whose script takes too long.
time_left() {
    echo $((DAOS_SLURM_TIMEOUT > SECONDS ? DAOS_SLURM_TIMEOUT - SECONDS : 1))
}

# Runs a command as the job's user until the deadline. A user whom the node cannot look up has only the job's group.
as_user() { # [WRAPPER ...] -- COMMAND ...
    local wrapper=() groups=--init-groups
    while [ "$1" != -- ]; do wrapper+=("$1") && shift; done
    timeout --signal=KILL "$(time_left)" getent passwd "$SLURM_JOB_UID" >/dev/null || groups=--clear-groups
    setsid --wait timeout --kill-after=2 "$(time_left)" "${wrapper[@]}" setpriv --reuid="$SLURM_JOB_UID" --regid="$SLURM_JOB_GID" "$groups" "$@"
}

# Prints the job's mount points. Only the table is asked: root may not look into a user's mount.
mount_points() {
    findmnt --noheadings --raw --output TARGET | grep -E "^$folder/[^/]+/[^/]+$"
}

log() {
    logger --priority user.err --tag "daos-job-$SLURM_JOB_ID" -- "$1" 2>/dev/null
}
