def check(count):
    if count > 3:
        fail("at most 3 shards, not %d\nsee the team's page about shards" % count)

cluster("shop")
check(5)
