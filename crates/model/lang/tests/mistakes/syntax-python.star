import os
cluster("shop")
