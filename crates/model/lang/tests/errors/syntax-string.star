cluster("shop)
