# shellcheck shell=bash disable=SC2034
# What prolog and epilog share. Slurm runs both as root, without a PATH.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C
umask 022
cd / || exit 0

# A failure would drain the node, and anything but numbers is not Slurm's.
[[ ${SLURM_JOB_ID:-} =~ ^[0-9]+$ && ${SLURM_JOB_UID:-} =~ ^[0-9]+$ ]] || exit 0
folder=/run/daos-jobs/$SLURM_JOB_ID

# The site's settings.
DAOS_SLURM_OPTIONS=write-back DAOS_SLURM_TIMEOUT=60 DAOS_AGENT_FILE=/etc/daos/daos.json
if [ -r /etc/daos/client.env ]; then
    # shellcheck source=/dev/null
    . /etc/daos/client.env
fi

# Runs a command as the job's user, with the groups that this user has now, and with a time limit.
group=${SLURM_JOB_GID:-$(id -g "$SLURM_JOB_UID")}
as_user=(timeout --kill-after=5 "$DAOS_SLURM_TIMEOUT" setpriv --reuid="$SLURM_JOB_UID" --regid="$group" --init-groups
    env -i PATH="$PATH" DAOS_AGENT_FILE="$DAOS_AGENT_FILE")
