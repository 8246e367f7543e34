# shellcheck shell=bash
# Three rounds of PageRank over $PAGES pages of 1,000 bytes, in a store at $ADDRESS, beside the same rounds by coreutils.
# Ranks are integers, so that their sums do not depend on the order. It prints the size of the input.
set -o pipefail
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_ENDPOINT_URL=http://$ADDRESS:8333 no_proxy=$ADDRESS
unset AWS_CA_BUNDLE
mkdir "$SHARED/store"
weed server -s3 -dir="$SHARED/store" -ip="$ADDRESS" -volume.max=99 -master.volumeSizeLimitMB=1000 >weed.log 2>&1 &
trap 'kill -9 $!' EXIT
store=":s3,env_auth,provider=Other,endpoint='$AWS_ENDPOINT_URL':web"
until echo ready | rclone -q --retries=1 --low-level-retries=1 rcat "$store/ready" 2>said; do kill -0 $!; sleep 1; done

cat >map.awk <<'EOF'
{ print $1 "\t0\t" $3 "\t" $4; links = split($3, to, ","); for (i = 1; i <= links; i++) print to[i] "\t" int($2 / links) }
EOF
cat >reduce.awk <<'EOF'
function flush() { printf "%s\t%.0f\t%s\n", page, 1500 + int(sum * 85 / 100), rest; sum = 0 }
NR > 1 && $1 != page { flush() }
{ page = $1; sum += $2; if (NF > 2) rest = $3 "\t" $4 }
END { if (NR) flush() }
EOF
pages() {
    awk -v pages="$PAGES" 'function page() { return "p" int(rand() * rand() * pages) }
        BEGIN { srand(1); for (i = 0; i < pages; i++) printf "p%d\t10000\t%s,%s,%s\t%0962d\n", i, page(), page(), page(), i }'
}
pages | rclone -q rcat "$store/round0"
for round in 1 2 3; do
    # In the second round a reducer waits on the third node, until that is lost.
    wait="[ $round\$HOSTNAME != 2n3 ] || { touch \$SHARED/victim; sleep 9999; }"
    dcrun --map "awk -F '\t' -f map.awk" --reducers 6 --reduce "$wait; awk -F '\t' -f reduce.awk" \
        -o s3://web/round$round s3://web/round$((round - 1))
done
serial_round() { awk -F '\t' -f map.awk | sort -s -t $'\t' -k 1,1 -T "$SHARED" | awk -F '\t' -f reduce.awk; }
for part in $(rclone -q lsf "$store/round3"); do rclone -q cat "$store/round3/$part"; done |
    cmp - <(pages | serial_round | serial_round | serial_round)
rclone -q lsf --format s "$store/round0"
