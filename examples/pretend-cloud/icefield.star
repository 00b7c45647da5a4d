# A cloud to practise on: Terraform's machines are processes on this computer. docs/clouds.md walks through it.
cluster("practice")

own = each_machine("web")
directory = var("directory", default = "/tmp/icefield-practice")

# The seed is a file within the user data, which a real machine's cloud-init would write.
BOOT = """
set -e
test ! -e "$MACHINE.sold-out"
rm -rf "$MACHINE" && mkdir -p "$MACHINE" && cd "$MACHINE"
printenv USER_DATA | python3 -c 'import json, sys; input(); print(json.load(sys.stdin)["write_files"][0]["content"])' > seed.json
setsid icefield machine join --no-setup --port 0 --seed seed.json --data "$MACHINE/data" > log 2>&1 &
echo $! > pid
"""
HALT = 'kill -INT $(cat "$MACHINE/pid"); rm -f "$MACHINE/pid"'

pool("web", count = var("count", default = 3), cpu = 1, memory = "1GiB", machine = terraform_machine("terraform_data", {
    "input": own.user_data,
    "triggers_replace": var("type", default = "small"),
    "provisioner": [
        {"local-exec": {"command": BOOT, "environment": {"MACHINE": directory + "/" + own.node, "USER_DATA": own.user_data}}},
        {"local-exec": {"command": HALT, "environment": {"MACHINE": directory + "/" + own.node}, "when": "destroy"}},
    ],
}))

service("clock", run = exec(["sleep", "infinity"]), replicas = 2, cpu = "100m", memory = "16MiB")
