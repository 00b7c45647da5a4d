cluster("shop")
cluster("store")
