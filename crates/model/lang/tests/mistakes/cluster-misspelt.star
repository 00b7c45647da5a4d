clutser("shop")
