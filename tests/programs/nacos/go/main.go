// Drives Nacos' Go client. `clients.py` describes the calls.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"

	"github.com/nacos-group/nacos-sdk-go/v2/clients"
	"github.com/nacos-group/nacos-sdk-go/v2/clients/config_client"
	"github.com/nacos-group/nacos-sdk-go/v2/clients/naming_client"
	"github.com/nacos-group/nacos-sdk-go/v2/common/constant"
	"github.com/nacos-group/nacos-sdk-go/v2/model"
	"github.com/nacos-group/nacos-sdk-go/v2/vo"
)

type call struct {
	Client, Namespace, Password string
	Servers, Clusters           []string
	Service, Group              string
	Instance                    model.Instance
	DataID, Content, CasMd5     string
	Watch                       string
}

type client struct {
	namespace string
	naming    naming_client.INamingClient
	config    config_client.IConfigClient

	lock    sync.Mutex
	watches map[string][]any
}

func main() {
	var connected sync.Map
	run := func(request *http.Request) (any, error) {
		var arguments call
		if err := json.NewDecoder(request.Body).Decode(&arguments); err != nil {
			return nil, err
		}
		if name := request.PathValue("name"); name != "connect" {
			found, _ := connected.Load(arguments.Client)
			return found.(*client).run(name, arguments)
		}
		created, err := connect(arguments)
		connected.Store(arguments.Client, created)
		return true, err
	}
	http.HandleFunc("POST /{name}", func(response http.ResponseWriter, request *http.Request) {
		result, err := run(request)
		if err != nil {
			http.Error(response, err.Error(), http.StatusInternalServerError)
			return
		}
		json.NewEncoder(response).Encode(result)
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}

func connect(arguments call) (*client, error) {
	caFile := os.Getenv("CA_FILE")
	settings := vo.NacosClientParam{ClientConfig: &constant.ClientConfig{
		NamespaceId:         arguments.Namespace,
		Username:            "application",
		Password:            arguments.Password,
		CacheDir:            os.Getenv("HOME") + "/cache",
		LogDir:              os.Getenv("HOME") + "/log",
		NotLoadCacheAtStart: true,
		// By default, the client would hide an empty list from the tests.
		UpdateCacheWhenEmpty: true,
		TLSCfg:               constant.TLSConfig{Appointed: true, Enable: caFile != "", CaFile: caFile},
	}}
	for _, server := range arguments.Servers {
		address := netip.MustParseAddrPort(server)
		entry := constant.ServerConfig{IpAddr: address.Addr().String(), Port: uint64(address.Port())}
		if caFile != "" {
			entry.Scheme = "https"
		}
		settings.ServerConfigs = append(settings.ServerConfigs, entry)
	}
	naming, err := clients.NewNamingClient(settings)
	if err != nil {
		return nil, err
	}
	config, err := clients.NewConfigClient(settings)
	return &client{
		namespace: arguments.Namespace, naming: naming, config: config, watches: map[string][]any{},
	}, err
}

func (c *client) run(name string, arguments call) (any, error) {
	service, group, instance := arguments.Service, arguments.Group, arguments.Instance
	config := vo.ConfigParam{
		DataId: arguments.DataID, Group: group, Content: arguments.Content, CasMd5: arguments.CasMd5,
	}
	switch name {
	case "register":
		return c.naming.RegisterInstance(vo.RegisterInstanceParam{
			ServiceName: service, GroupName: group, Ip: instance.Ip, Port: instance.Port,
			ClusterName: instance.ClusterName, Weight: instance.Weight, Metadata: instance.Metadata,
			Ephemeral: instance.Ephemeral, Enable: true, Healthy: true,
		})
	case "deregister":
		return c.naming.DeregisterInstance(vo.DeregisterInstanceParam{
			ServiceName: service, GroupName: group, Ip: instance.Ip, Port: instance.Port,
			Cluster: instance.ClusterName, Ephemeral: instance.Ephemeral,
		})
	case "instances":
		return c.naming.SelectAllInstances(vo.SelectAllInstancesParam{
			ServiceName: service, GroupName: group, Clusters: arguments.Clusters,
		})
	case "services":
		list, err := c.naming.GetAllServicesInfo(vo.GetAllServiceInfoParam{
			NameSpace: c.namespace, GroupName: group, PageNo: 1, PageSize: 1000,
		})
		return list.Doms, err
	case "subscribe":
		return true, c.naming.Subscribe(&vo.SubscribeParam{
			ServiceName: service, GroupName: group, Clusters: arguments.Clusters,
			SubscribeCallback: func(instances []model.Instance, _ error) {
				c.record(arguments.Watch, instances)
			},
		})
	case "publish":
		return c.config.PublishConfig(config)
	case "read":
		return c.config.GetConfig(config)
	case "remove":
		return c.config.DeleteConfig(config)
	case "listen":
		config.OnChange = func(_, _, _, content string) { c.record(arguments.Watch, content) }
		return true, c.config.ListenConfig(config)
	case "events":
		c.lock.Lock()
		defer c.lock.Unlock()
		return slices.Clone(c.watches[arguments.Watch]), nil
	}
	return nil, fmt.Errorf("unknown call %q", name)
}

func (c *client) record(watch string, event any) {
	c.lock.Lock()
	defer c.lock.Unlock()
	c.watches[watch] = append(c.watches[watch], event)
}
